//! Keeps each event of the log on one line. Events contain text of users, images and registries, whose line breaks would look
//! like events of their own.

use std::io::{self, Write};

/// Escapes control characters. Each write is a whole event, as `tracing_subscriber` makes them.
pub struct OneLine<W>(pub W);

impl<W: Write> Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let mut line = String::with_capacity(event.len());
        for c in text.chars() {
            match c {
                '\n' => line.push_str("\\n"),
                // In JSON's notation, since the log may be JSON.
                c if c.is_control() => line.push_str(&format!("\\u{:04x}", u32::from(c))),
                c => line.push(c),
            }
        }
        line.push('\n');
        self.0.write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() -> io::Result<()> {
        let mut log = OneLine(Vec::new());
        log.write_all("no user é\nINFO ready\r\x1b[2J\n".as_bytes())?;
        assert_eq!(String::from_utf8_lossy(&log.0), "no user é\\nINFO ready\\u000d\\u001b[2J\n");
        Ok(())
    }
}
