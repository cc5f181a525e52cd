//! Carries any bytes through templates, which work on text. Go's strings need not be UTF-8, and a secret often is not.

/// A byte that is no part of a character travels as this code point plus its value, at the end of the private use area.
const FIRST_ESCAPE: u32 = 0x10_FE00;

fn escaped_byte(character: char) -> Option<u8> {
    u8::try_from(u32::from(character).checked_sub(FIRST_ESCAPE)?).ok()
}

/// Text from which [`to_bytes`] gets these bytes back.
pub fn to_text(bytes: &[u8]) -> String {
    let escape = |byte: &u8| char::from_u32(FIRST_ESCAPE + u32::from(*byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if escaped_byte(character).is_some() {
                text.extend(character.encode_utf8(&mut [0; 4]).as_bytes().iter().filter_map(escape));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().iter().filter_map(escape));
    }
    text
}

pub fn to_bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match escaped_byte(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_come_back_as_they_were(before: Vec<u8>, text in "[a\u{e4}\u{10FE00}-\u{10FEFF}]*", after: Vec<u8>) {
            let bytes = [before, text.into_bytes(), after].concat();
            prop_assert_eq!(to_bytes(&to_text(&bytes)), bytes);
        }
    }
}
