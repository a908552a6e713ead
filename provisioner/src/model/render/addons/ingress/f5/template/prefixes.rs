//! Makes a path match whole segments, as the Ingress API defines `Prefix`: `/shop` matches `/shop` and `/shop/cart`, and not `/shopping`.
//!
//! The controller writes one prefix location for each path. The patch repeats that location's block for `= /shop` and `/shop/`. The
//! template is not told a path's type, so `ImplementationSpecific` gets the same meaning.

/// Starts the loop over a server's locations.
const LOOP: &str = "{{- range $location := $server.Locations}}";
/// What follows `location`, from release 5.6 on.
const MATCH: &str = "{{ makeLocationPath $location $.Ingress.Annotations }}";
const REWRITES: [&str; 2] = ["{{ $location.Rewrite }}", "{{$location.Rewrite}}"];

/// `None` if the template does not write its locations in the known way.
pub(super) fn patch(template: &str) -> Option<String> {
    let (before, rest) = template.split_once(LOOP)?;
    let (body, after) = rest.split_at(end_of_block(rest)?);
    if body.matches(MATCH).count() != 1 || after.contains(LOOP) {
        return None;
    }
    let mut body = body.replace(MATCH, "{{$match}}");
    for rewrite in REWRITES {
        body = body.replace(rewrite, "{{$rewrite}}");
    }
    Some(
        [
            before,
            include_str!("prefixes.tmpl"),
            &body,
            "{{end}}{{end}}",
            after,
        ]
        .concat(),
    )
}

/// The offset of the `{{end}}` of the block in which this text starts.
fn end_of_block(text: &str) -> Option<usize> {
    let mut depth = 1_usize;
    let mut actions = text.match_indices("{{").map(|(offset, _)| offset);
    actions.find(|offset| {
        let action = text[offset + 2..].trim_start_matches(['-', ' ']);
        match action.split(|it: char| !it.is_ascii_alphanumeric()).next() {
            Some("if" | "range" | "with" | "block") => depth += 1,
            Some("end") => depth -= 1,
            _ => {}
        }
        depth == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_block_of_a_location_is_repeated() {
        let body = "{{- if $a}}a{{else if $b}}{{ with $c }}c{{ end }}{{end -}} pass {{ $location.Rewrite }}; }";
        let template = format!("{LOOP} location {MATCH} {{ {body}{{{{end -}}}} rest{{{{end}}}}");
        let patched = patch(&template).unwrap();
        assert!(
            patched.ends_with("pass {{$rewrite}}; }{{end}}{{end}}{{end -}} rest{{end}}"),
            "{patched}"
        );
        assert_eq!(end_of_block(&patched), patched.rfind("{{end}}"));
        assert_eq!(
            patch(&template.replace("makeLocationPath", "makePath")),
            None
        );
        assert_eq!(patch(&template.repeat(2)), None);
    }
}
