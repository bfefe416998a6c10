//! "Did you mean" suggestions for unknown keys.

use strsim::osa_distance;

/// The first closest candidate, ignoring case, if it differs in at most a third of the letters and not in all of them.
pub(super) fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    let letters = word.chars().count();
    let allowed = (letters.max(3) / 3).min(letters.saturating_sub(1));
    let (distance, found) =
        candidates.into_iter().map(|c| (osa_distance(&word, &c.to_lowercase()), c)).min_by_key(|(d, _)| *d)?;
    (distance <= allowed).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_close_matches_are_suggested() {
        let keys = ["listen", "advertise", "id"];
        assert_eq!(nearest("lsiten", keys), Some("listen"));
        assert_eq!(nearest("advertize", keys), Some("advertise"));
        assert_eq!(nearest("di", keys), Some("id"));
        assert_eq!(nearest("ID", keys), Some("id"));
        assert_eq!(nearest("port", keys), None);
        assert_eq!(nearest("x", ["y"]), None);
    }
}
