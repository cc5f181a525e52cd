//! The parts of a table's text that only count. They are notes at the ends of lines:
//!
//! * `… drop # REASON`, and the same with `reject`: the rule gets a counter, and the reason as its comment.
//! * `… # counts`: the whole line, a set or a rule, decides nothing.
//!
//! They are not part of the digest. So versions that count differently still know that their tables have the same sets and the
//! same effect: the newer one keeps the elements when it replaces a table, and the older one adopts it.

const NOTE: &str = " # ";
const ONLY_COUNTS: &str = "counts";

/// The text that decides what happens to packets.
pub(crate) fn without(body: &str) -> String {
    let lines = body.split('\n').filter_map(|line| match line.split_once(NOTE) {
        Some((_, ONLY_COUNTS)) => None,
        Some((rule, _)) => Some(rule),
        None => Some(line),
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The text for `nft`.
pub(crate) fn expanded(body: &str) -> String {
    let lines = body.split('\n').map(|line| match line.split_once(NOTE) {
        Some((_, ONLY_COUNTS)) | None => line.to_owned(),
        Some((rule, reason)) => {
            let (matches, verdict) =
                rule.split_at(rule.rfind(" drop").or(rule.rfind(" reject")).unwrap_or(rule.len()));
            format!("{} counter{verdict} comment \"{reason}\"", matches.trim_end_matches(" counter"))
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Whether the text has any such part.
pub(crate) fn is_in(body: &str) -> bool {
    body.contains(NOTE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &str =
        " iif 1 drop # a\n counter drop # b\n update @s { tcp dport } # counts\n reject with tcp reset # c\n";

    #[test]
    fn reasons_become_counters_with_comments() {
        let expected = " iif 1 counter drop comment \"a\"\n counter drop comment \"b\"\n update @s { tcp dport } # counts\n \
                        counter reject with tcp reset comment \"c\"\n";
        assert_eq!(expanded(BODY), expected);
    }

    #[test]
    fn digest_leaves_out_what_counts() {
        assert_eq!(without(BODY), " iif 1 drop\n counter drop\n reject with tcp reset\n");
    }
}
