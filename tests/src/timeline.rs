//! Where the time of something long goes, as an SVG: a row for each host, the same scale for all.

use std::fmt::Write as _;

/// Something that a host was busy with.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The host.
    pub host: String,
    /// What was done.
    pub what: String,
    /// In seconds, from whenever.
    pub begins: f64,
    /// In the same seconds.
    pub ends: f64,
}

const LEFT: f64 = 150.0;
const WIDTH: f64 = 900.0;
const ROW: f64 = 34.0;
/// One after the other, so that neighbours differ.
const COLOURS: [&str; 4] = ["#86afd6", "#c6dff0", "#f5a556", "#ffd9b0"];
/// Few bars are wide enough for their names, so the longest ones of a chart are named below it.
const NAMED: usize = 4;

/// Draws each list below its title.
#[must_use]
pub fn svg(charts: &[(String, Vec<Step>)]) -> String {
    let begin = |steps: &[Step]| steps.iter().map(|it| it.begins).fold(f64::MAX, f64::min);
    let long = |(_, steps): &(String, Vec<Step>)| {
        steps.iter().map(|it| it.ends).fold(0.0, f64::max) - begin(steps)
    };
    let seconds = charts.iter().map(long).fold(1.0, f64::max);
    let scale = WIDTH / seconds;
    let (mut text, mut top) = (String::new(), 0.0);
    for (title, steps) in charts {
        let zero = begin(steps);
        top += ROW;
        let _ = writeln!(
            text,
            r#"<text x="0" y="{:.0}" font-weight="bold">{}</text>"#,
            top - 10.0,
            escaped(title)
        );
        let mut hosts: Vec<&str> = steps.iter().map(|it| it.host.as_str()).collect();
        hosts.sort_unstable();
        hosts.dedup();
        for host in hosts {
            let _ = writeln!(
                text,
                r#"<text x="10" y="{:.0}">{}</text>"#,
                top + 18.0,
                escaped(host)
            );
            let own = steps.iter().filter(|it| it.host == host);
            for (step, colour) in own.zip(COLOURS.iter().cycle()) {
                let (x, width) = (
                    LEFT + (step.begins - zero) * scale,
                    (step.ends - step.begins) * scale,
                );
                let what = escaped(&step.what);
                let took = step.ends - step.begins;
                let _ = writeln!(
                    text,
                    r#"<rect x="{x:.1}" y="{top:.0}" width="{width:.1}" height="26" fill="{colour}"><title>{what}: {took:.1} s</title></rect>"#
                );
                // As much as fits; the rest is in the title.
                if width > 7.0 * step.what.len() as f64 {
                    let _ = writeln!(
                        text,
                        r#"<text x="{:.1}" y="{:.0}">{what}</text>"#,
                        x + 4.0,
                        top + 18.0
                    );
                }
            }
            top += ROW;
        }
        let _ = writeln!(
            text,
            r#"<text x="{LEFT}" y="{:.0}" font-size="11">{}</text>"#,
            top + 6.0,
            escaped(&longest(steps))
        );
        top += 12.0;
    }
    let step = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0];
    let step = step
        .into_iter()
        .find(|it| seconds / it <= 12.0)
        .unwrap_or(200.0);
    let (mut axis, mut at) = (String::new(), 0.0);
    while at <= seconds {
        let x = LEFT + at * scale;
        let _ = writeln!(
            axis,
            r##"<line x1="{x:.1}" x2="{x:.1}" y1="0" y2="{top:.0}" stroke="#ccc"/>"##
        );
        let _ = writeln!(
            axis,
            r#"<text x="{x:.1}" y="{:.0}">{at:.0} s</text>"#,
            top + 16.0
        );
        at += step;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {:.0} {:.0}\" font-family=\"sans-serif\" font-size=\"13\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n{axis}{text}</svg>\n",
        LEFT + WIDTH + 40.0,
        top + 24.0
    )
}

/// `longest: m1 install etcd 3.0 s; w1 install kubelet 1.2 s`
fn longest(steps: &[Step]) -> String {
    let mut steps: Vec<(f64, &Step)> = steps.iter().map(|it| (it.ends - it.begins, it)).collect();
    steps.sort_by(|a, b| b.0.total_cmp(&a.0));
    let named = steps.iter().take(NAMED);
    let named = named.map(|(took, Step { host, what, .. })| format!("{host} {what} {took:.1} s"));
    format!("longest: {}", named.collect::<Vec<_>>().join("; "))
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_chart_has_the_same_scale_and_its_own_beginning() {
        let step = |host: &str, begins: f64, ends: f64| Step {
            host: host.to_owned(),
            what: "a < b".to_owned(),
            begins,
            ends,
        };
        let drawn = svg(&[
            ("one".to_owned(), vec![step("m", 100.0, 110.0)]),
            ("two".to_owned(), vec![step("m", 7.0, 12.0)]),
        ]);
        assert!(
            drawn.contains(r#"<rect x="150.0" y="34" width="900.0""#),
            "{drawn}"
        );
        assert!(
            drawn.contains(r#"<rect x="150.0" y="114" width="450.0""#),
            "{drawn}"
        );
        let both = [step("m", 0.0, 1.0), step("w", 0.5, 3.0)];
        assert_eq!(longest(&both), "longest: w a < b 2.5 s; m a < b 1.0 s");
        assert!(drawn.contains("a &lt; b") && !drawn.contains("a < b"));
    }
}
