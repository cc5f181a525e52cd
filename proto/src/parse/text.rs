//! Text files as editors save them.

/// The text of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decoded {
    /// Without a byte order mark, and with `\n` at the ends of lines.
    pub text: String,
    /// For the user, if the encoding had to be guessed.
    pub warning: Option<String>,
}

/// The characters 0x80 to 0x9f of Windows-1252. The others have their numbers in Unicode.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// Decodes UTF-8, UTF-16 or UTF-32, with or without a byte order mark (YAML 1.2, 5.2). Other bytes are taken for
/// Windows-1252, which includes Latin-1.
///
/// # Errors
/// It begins as UTF-16 or UTF-32, and does not continue so.
pub fn decode(bytes: &[u8]) -> Result<Decoded, String> {
    let (text, warning) = match bytes {
        [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, _, ..] => (utf32(bytes, u32::from_be_bytes), None),
        [0xff, 0xfe, 0, 0, ..] | [_, 0, 0, 0, ..] => (utf32(bytes, u32::from_le_bytes), None),
        [0xfe, 0xff, ..] | [0, _, ..] => (utf16(bytes, u16::from_be_bytes), None),
        [0xff, 0xfe, ..] | [_, 0, ..] => (utf16(bytes, u16::from_le_bytes), None),
        _ => {
            let (text, warning) = utf8(bytes);
            (Some(text), warning)
        }
    };
    let text = text.ok_or("it is not text, or is damaged: save it as UTF-8")?;
    let text = text.trim_start_matches('\u{feff}');
    // Among other line ends, a single carriage return is data.
    let line_end = if text.contains('\n') { "\r\n" } else { "\r" };
    Ok(Decoded { text: text.replace(line_end, "\n"), warning })
}

fn utf8(bytes: &[u8]) -> (String, Option<String>) {
    let (mut text, mut guessed) = (String::with_capacity(bytes.len()), None);
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            guessed.get_or_insert_with(|| text.matches('\n').count() + 1);
            let special = byte.checked_sub(0x80).and_then(|n| WINDOWS_1252.chars().nth(n.into()));
            text.push(special.unwrap_or(char::from(*byte)));
        }
    }
    let warning =
        |line| format!("line {line} is not UTF-8 and is read as Windows-1252: save the file as UTF-8");
    (text, guessed.map(warning))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (units, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(units.iter().copied().map(unit)).collect::<Result<_, _>>().ok()
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Option<String> {
    let (units, []) = bytes.as_chunks() else { return None };
    units.iter().copied().map(unit).map(char::from_u32).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a: é€\nb: 😀\n";

    #[test]
    fn text_is_the_same_however_it_is_saved() {
        for saved in ["", "\u{feff}"]
            .map(|mark| ["\n", "\r\n", "\r"].map(|end| mark.to_owned() + &TEXT.replace('\n', end)))
            .concat()
        {
            for bytes in [
                saved.as_bytes().to_vec(),
                saved.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                saved.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                saved.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                saved.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ] {
                assert_eq!(decode(&bytes), Ok(Decoded { text: TEXT.into(), warning: None }), "{bytes:?}");
            }
        }
        assert!(decode(b"\xff\xfea\0b").is_err());
    }

    #[test]
    fn a_guess_comes_with_a_warning() {
        let guessed = decode(b"a: 1\nb: \xe9 \x80\x9f\n");
        assert!(guessed.is_ok_and(|Decoded { text, warning }| {
            text == "a: 1\nb: é €Ÿ\n" && warning.is_some_and(|warning| warning.starts_with("line 2 "))
        }));
    }
}
