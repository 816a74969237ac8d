//! Decodes the text files that users give, as editors and PowerShell save them.

/// The file is binary, or has an encoding that cannot be recognized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the file is not UTF-8 text")]
pub struct NotText;

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // The YAML parser would take a NUL for the end of the file.
    if is_malformed || text.contains('\0') {
        return Err(NotText);
    }
    // Concatenated PEM files keep their marks, and a PEM parser skips the block after one.
    Ok(text
        .trim_start_matches('\u{feff}')
        .replace("\n\u{feff}-----BEGIN", "\n-----BEGIN"))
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
