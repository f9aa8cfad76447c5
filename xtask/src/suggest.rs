//! Suggests the closest valid name for a mistyped argument.

/// `"; did you mean 'x'?"`, or the list of all names if none is close.
pub(crate) fn hint<'a>(typed: &str, names: impl Iterator<Item = &'a str> + Clone) -> String {
    let nearest = names.clone().map(|name| (strsim::levenshtein(typed, name), name)).min();
    match nearest {
        Some((distance, name)) if distance <= 1 + name.len() / 3 => format!("; did you mean '{name}'?"),
        Some(_) | None => format!("; expected one of: {}", names.collect::<Vec<_>>().join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_names_are_named_and_far_ones_listed() {
        let names = ["setup", "build-ebpf", "test"];
        assert_eq!(hint("stup", names.into_iter()), "; did you mean 'setup'?");
        assert_eq!(hint("build-epbf", names.into_iter()), "; did you mean 'build-ebpf'?");
        assert_eq!(hint("xyzzyxyzzy", names.into_iter()), "; expected one of: setup, build-ebpf, test");
    }
}
