//! The Prometheus text exposition format, version 0.0.4. The crate prometheus-client writes OpenMetrics, whose counters have
//! other names.

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};

/// Writes metrics to a [`Page`]. A doc comment is the help text, and a name that ends in `_total` is a counter's.
///
/// ```
/// let mut page = daemon::prometheus::Page::default();
/// daemon::write_metrics! { page,
///     /// Requests, by status code.
///     requests_total{code: code} = count, for (code, count) in [(200, 7)];
/// }
/// assert!(page.finish().ends_with(" counter\nrequests_total{code=\"200\"} 7\n"));
/// ```
#[macro_export]
macro_rules! write_metrics {
    ($page:ident, $(
        $(#[doc = $help:literal])+
        $name:ident $({$($label:ident: $text:expr),+})? = $value:expr $(, for $item:pat in $items:expr)?;
    )+) => {$(
        $page.declare(stringify!($name), concat!($($help),+));
        $(for $item in $items)? {
            $page.sample(&[$($((stringify!($label), &$text.to_string())),+)?], $value);
        }
    )+};
}

/// Declares a struct whose fields with `= NAME` are [`Stored`] metrics, named and documented as in [`write_metrics!`].
#[macro_export]
macro_rules! declare_metrics {
    ($(#[$attribute:meta])* pub struct $type:ident {$(
        $(#[doc = $help:literal])* $visibility:vis $field:ident: $kind:ty $(= $name:ident)?,
    )+}) => {
        $(#[$attribute])*
        #[derive(Debug, Default)]
        pub struct $type {$($(#[doc = $help])* $visibility $field: $kind,)+}

        impl $type {
            /// Writes each metric's sum over the parts.
            fn write_sums(parts: &[impl std::ops::Deref<Target = Self>], page: &mut $crate::prometheus::Page) {$(
                let _help = concat!($($help),*);
                $(
                    page.declare(stringify!($name), _help);
                    let values = parts.iter().map(|part| $crate::prometheus::Stored::read(&part.$field));
                    page.sample(&[], values.fold(0, u64::wrapping_add));
                )?
            )+}
        }
    };
}

/// A counter or gauge without labels.
pub trait Stored {
    /// Its current value.
    fn read(&self) -> u64;
}

impl Stored for AtomicU64 {
    fn read(&self) -> u64 {
        self.load(Ordering::Relaxed)
    }
}

/// What kind of metric a family is.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// Only grows, until the process restarts.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Buckets, a sum and a count.
    Histogram,
}

/// A page of metrics being written.
#[derive(Debug, Default)]
pub struct Page {
    text: String,
    family: &'static str,
}

impl Page {
    /// Begins a family; the samples that follow belong to it.
    pub fn family(&mut self, name: &'static str, kind: Kind, help: &str) {
        self.family = name;
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    /// Begins a counter if the name ends in `_total`, and otherwise a gauge.
    pub fn declare(&mut self, name: &'static str, help: &str) {
        let kind = if name.ends_with("_total") {
            Kind::Counter
        } else {
            Kind::Gauge
        };
        self.family(name, kind, help.trim());
    }

    /// One sample of the family. A negative value is written as 0.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl TryInto<u64>) {
        self.series("", labels, value.try_into().unwrap_or(0));
    }

    /// A histogram of durations in microseconds. `counts` has one for each of the upper `bounds`, and one for longer durations.
    pub fn histogram(&mut self, labels: &[(&str, &str)], bounds: &[u64], counts: &[u64], sum: u64) {
        let bounds = bounds
            .iter()
            .map(|it| seconds(*it))
            .chain(["+Inf".to_owned()]);
        let mut total = 0;
        for (bound, count) in bounds.zip(counts) {
            total += count;
            self.series("_bucket", &[labels, &[("le", &bound)]].concat(), total);
        }
        self.series("_sum", labels, seconds(sum));
        self.series("_count", labels, total);
    }

    fn series(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl std::fmt::Display) {
        self.text.extend([self.family, suffix]);
        for (index, (name, label)) in labels.iter().enumerate() {
            let before = if index == 0 { '{' } else { ',' };
            self.write(format_args!("{before}{name}=\"{}\"", escaped(label)));
        }
        let after = if labels.is_empty() { "" } else { "}" };
        self.line(format_args!("{after} {value}"));
    }

    /// The page.
    pub fn finish(self) -> String {
        self.text
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        self.write(line);
        self.text.push('\n');
    }

    fn write(&mut self, text: std::fmt::Arguments<'_>) {
        self.text
            .write_fmt(text)
            .expect("writing to a String cannot fail");
    }
}

/// A label's value as the format wants it. Few need it: the names of devices, for one, may hold
/// anything but a slash.
fn escaped(value: &str) -> Cow<'_, str> {
    if !value.contains(['\\', '"', '\n']) {
        return value.into();
    }
    let value = value.replace('\\', r"\\").replace('"', r#"\""#);
    value.replace('\n', r"\n").into()
}

/// Exact decimal seconds; a float would round long sums.
fn seconds(microseconds: u64) -> String {
    format!(
        "{}.{:06}",
        microseconds / 1_000_000,
        microseconds % 1_000_000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let mut page = Page::default();
        page.family("m", Kind::Gauge, "help");
        page.sample(&[("device", "a\"b\\c\nd"), ("mode", "tcx")], 1);
        let expected = concat!(
            "# HELP m help\n# TYPE m gauge\n",
            r#"m{device="a\"b\\c\nd",mode="tcx"} 1"#,
            "\n"
        );
        assert_eq!(page.finish(), expected);
    }
}
