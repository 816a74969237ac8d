//! S3 credentials, and the files that they are read from.

use std::collections::BTreeMap;
use std::fmt;

use zeroize::Zeroizing;

use crate::{Error, Result};

/// How requests are authenticated. The environment is never consulted.
#[derive(Clone, PartialEq, Eq)]
pub enum S3Credentials {
    /// An access key.
    Keys {
        /// The key's ID.
        access_key_id: String,
        /// The key's secret.
        secret_access_key: Zeroizing<String>,
        /// The token of temporary credentials.
        session_token: Option<Zeroizing<String>>,
    },
    /// The role of the EC2 instance, from the instance metadata service (IMDSv2).
    Instance,
}

impl fmt::Debug for S3Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keys { .. } => "Keys(redacted)",
            Self::Instance => "Instance",
        })
    }
}

impl S3Credentials {
    /// Parses an AWS credentials file or an environment file. Of several profiles, `default` is used.
    pub fn parse(text: &str) -> Result<Self> {
        let mut profiles = BTreeMap::<&str, BTreeMap<String, &str>>::new();
        let mut profile = "default";
        for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
            if let Some((name, _)) = line.strip_prefix('[').and_then(|l| l.split_once(']')) {
                profile = name.trim().trim_start_matches("profile ").trim();
            } else if let Some((name, value)) = line.split_once('=') {
                let name = name.strip_prefix("export").unwrap_or(name);
                let name = name.trim().to_ascii_lowercase();
                if [KEY_ID, SECRET, TOKEN].contains(&&*name) {
                    let settings = profiles.entry(profile).or_default();
                    settings.insert(name, unquote(value));
                }
            }
        }
        let settings = match profiles.remove("default") {
            Some(settings) => settings,
            None if profiles.len() > 1 => {
                return Err(bad("it has several profiles and none is named default"));
            }
            None => profiles.into_values().next().unwrap_or_default(),
        };
        let get = |name: &str| {
            let value = settings.get(name).filter(|value| !value.is_empty());
            value.map(|&value| value.to_owned())
        };
        let credentials = Self::Keys {
            access_key_id: get(KEY_ID).ok_or_else(|| bad("aws_access_key_id is missing"))?,
            secret_access_key: get(SECRET)
                .ok_or_else(|| bad("aws_secret_access_key is missing"))?
                .into(),
            session_token: get(TOKEN).map(Zeroizing::new),
        };
        credentials.validate()?;
        Ok(credentials)
    }

    /// The key ID and the token are sent in HTTP headers.
    pub(super) fn validate(&self) -> Result<()> {
        let printable = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic());
        match self {
            Self::Keys {
                access_key_id,
                session_token,
                ..
            } if !printable(access_key_id) || !session_token.iter().all(|t| printable(t)) => Err(
                bad("the key ID or session token is empty or contains an invalid character"),
            ),
            _ => Ok(()),
        }
    }

    /// Removes the secrets from a server's message.
    pub(super) fn redact(&self, mut text: String) -> String {
        if let Self::Keys {
            secret_access_key,
            session_token,
            ..
        } = self
        {
            for secret in session_token.iter().chain([secret_access_key]) {
                if !secret.is_empty() {
                    text = text.replace(secret.as_str(), "[redacted]");
                }
            }
        }
        text
    }
}

const KEY_ID: &str = "aws_access_key_id";
const SECRET: &str = "aws_secret_access_key";
const TOKEN: &str = "aws_session_token";

/// Strips quotes, or a comment after an unquoted value.
fn unquote(value: &str) -> &str {
    let value = value.trim();
    let quoted = |quote| Some(value.strip_prefix(quote)?.split_once(quote)?.0);
    quoted('"').or_else(|| quoted('\'')).unwrap_or_else(|| {
        let comment = [" #", " ;", "\t#"].iter().filter_map(|m| value.find(m));
        value[..comment.min().unwrap_or(value.len())].trim_end()
    })
}

fn bad(cause: &'static str) -> Error {
    Error::BadKey {
        what: "the S3 credentials file".to_owned(),
        cause,
    }
}
