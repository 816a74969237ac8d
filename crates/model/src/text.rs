//! Decodes the text files that users give, as editors and PowerShell save them.

/// The file is binary, or has an encoding that cannot be recognized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the file is not UTF-8 text")]
pub struct NotText;

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8(bytes.to_vec()).ok(),
    };
    // The YAML parser would take a NUL for the end of the file.
    let text = text.filter(|text| !text.contains('\0')).ok_or(NotText)?;
    // Concatenated PEM files keep their marks, and a PEM parser skips the block after one.
    Ok(text
        .trim_start_matches('\u{feff}')
        .replace("\n\u{feff}-----BEGIN", "\n-----BEGIN"))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, odd) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    String::from_utf16(&units).ok().filter(|_| odd.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concatenated_files_lose_their_marks_in_every_encoding() {
        let pem = "-----BEGIN CERTIFICATE-----\r\nü\r\n";
        let marked = format!("\u{feff}{pem}").repeat(2);
        for bytes in [
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&bytes), Ok(pem.repeat(2)));
        }
    }

    #[test]
    fn an_unknown_encoding_is_refused() {
        assert_eq!(decode(b"caf\xe9"), Err(NotText));
        assert_eq!(decode(b"a\0b\0"), Err(NotText));
        assert_eq!(decode(&[0xff, 0xfe, b'a']), Err(NotText));
    }
}
