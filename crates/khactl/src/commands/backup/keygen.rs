//! `khactl backup keygen`.

use std::path::Path;

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use serde_json::json;

use crate::commands::new_file::NewFile;
use crate::failure::Failure;
use crate::output::Output;

pub(super) fn run(out: &Path, output: Output) -> Result<(), Failure> {
    #[expect(
        deprecated,
        reason = "the age tools of today's distributions read only X25519 identities"
    )]
    let identity = Identity::generate();
    let recipient = identity.to_public().to_string();
    let mut file = NewFile::create(out)?;
    file.write(format!("# public key: {recipient}\n").as_bytes())?;
    file.write(identity.to_string().expose_secret().as_bytes())?;
    file.write(b"\n")?;
    file.finish()?;
    let out = out.display().to_string();
    output.show(&json!({ "file": out, "recipient": recipient }), || {
        format!(
            "The key is in {out}. Keep it outside the cluster: a restore on a clean host needs it.\n\
             Add its recipient to spec.backup.recipients: {recipient}"
        )
    })
}
