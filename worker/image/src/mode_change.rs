//! The argument of `COPY --chmod`: a number, or clauses as for chmod(1).

use std::str::FromStr;

const ALL: u32 = 0o7777;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ModeChange {
    cleared: u32,
    set: u32,
    /// `X`: only for directories, and for files that somebody may execute.
    set_if_executable: u32,
}

impl ModeChange {
    pub const fn apply(self, mode: u32, is_dir: bool) -> u32 {
        let extra = if is_dir || mode & 0o111 != 0 { self.set_if_executable } else { 0 };
        mode & !self.cleared | self.set | extra
    }

    /// Adds a clause such as `ug+rX`.
    fn then(self, clause: &str) -> Option<Self> {
        let at = clause.find(['+', '-', '='])?;
        let (who, (sign, rights)) = (clause.get(..at)?, clause.get(at..)?.split_at_checked(1)?);
        let bits = |letters: &str, of: &[(char, u32)]| {
            letters
                .chars()
                .try_fold(0, |all, letter| Some(all | of.iter().find(|(known, _)| *known == letter)?.1))
        };
        let who = if who.is_empty() {
            ALL
        } else {
            bits(who, &[('u', 0o4700), ('g', 0o2070), ('o', 0o1007), ('a', ALL)])?
        };
        let set = who
            & bits(
                rights,
                &[('r', 0o444), ('w', 0o222), ('x', 0o111), ('s', 0o6000), ('t', 0o1000), ('X', 0)],
            )?;
        let conditional = if rights.contains('X') { who & 0o111 } else { 0 };
        let (cleared, set, conditional) = match sign {
            "+" => (0, set, conditional),
            "-" => (set | conditional, 0, 0),
            _ => (who, set, conditional),
        };
        Some(Self {
            cleared: self.cleared | cleared,
            set: self.set & !cleared | set,
            set_if_executable: self.set_if_executable & !cleared | conditional,
        })
    }
}

impl FromStr for ModeChange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= ALL);
        let absolute = number.map(|set| Self { cleared: ALL, set, set_if_executable: 0 });
        let change = absolute.or_else(|| text.split(',').try_fold(Self::default(), Self::then));
        change.ok_or_else(|| format!("invalid --chmod={text}: write a mode such as 755 or u+x"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_change_as_by_chmod() {
        for (text, file, dir) in [
            ("0750", 0o750, 0o750),
            ("+x", 0o751, 0o751),
            ("u=rwX,go=rX", 0o644, 0o755),
            ("a-w,o+r", 0o444, 0o444),
        ] {
            let change: ModeChange = text.parse().unwrap();
            assert_eq!((change.apply(0o640, false), change.apply(0o640, true)), (file, dir), "{text}");
        }
        assert!(["", "888", "17777", "z+x", "u+q"].iter().all(|text| text.parse::<ModeChange>().is_err()));
    }
}
