//! Join tokens as the state holds them: never the secret, only its hash.

use khactl_errors::codes;
use serde::{Deserialize, Serialize};

use super::{ClusterState, Refused, Role};
use crate::command::AddToken;

/// Tokens that may exist at once; expired ones are dropped first.
pub const TOKENS_MAX: usize = 200;

/// A join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Six characters, public.
    pub id: String,
    /// Hash of the secret.
    pub secret_hash: Vec<u8>,
    /// The role of the joining host.
    pub role: Role,
    /// The only host that may use it.
    pub host_name: Option<String>,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: i64,
    /// How many more hosts it admits.
    pub uses_left: u32,
    /// Revoked tokens stay listed until they expire.
    pub revoked: bool,
    /// The hosts it admitted, with the pin of the key that each used.
    pub used_by: Vec<(String, String)>,
}

/// Why a token does not admit a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenFault {
    Expired,
    Revoked,
    /// No uses are left.
    Used,
    /// It is bound to another host name.
    OtherHost,
}

impl Token {
    /// Whether it admits that host at that time.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check(&self, host_name: &str, now_ms: i64) -> Result<(), TokenFault> {
        if self.revoked {
            Err(TokenFault::Revoked)
        } else if now_ms >= self.expires_at_ms {
            Err(TokenFault::Expired)
        } else if self.host_name.as_deref().is_some_and(|h| h != host_name) {
            Err(TokenFault::OtherHost)
        } else if self.uses_left == 0 {
            Err(TokenFault::Used)
        } else {
            Ok(())
        }
    }
}

impl ClusterState {
    pub(super) fn add_token(&mut self, add: &AddToken, now_ms: i64) -> Result<u64, Refused> {
        self.tokens.retain(|_, t| t.expires_at_ms > now_ms);
        if self.tokens.len() >= TOKENS_MAX {
            self.tokens.retain(|_, t| !t.revoked);
        }
        if self.tokens.len() >= TOKENS_MAX {
            return Err(Refused::new(
                codes::TOO_MANY_TOKENS,
                format!("there are {TOKENS_MAX} tokens, which is the limit"),
                "revoke some, or wait until they expire",
            ));
        }
        if self.tokens.contains_key(&add.id) {
            return Err(Refused::new(
                codes::TOKEN_ID_TAKEN,
                format!("token {} already exists", add.id),
                "run the command again",
            ));
        }
        self.tokens.insert(
            add.id.clone(),
            Token {
                id: add.id.clone(),
                secret_hash: add.secret_hash.clone(),
                role: add.role,
                host_name: add.host_name.clone(),
                expires_at_ms: add.expires_at_ms,
                uses_left: add.uses,
                revoked: false,
                used_by: Vec::new(),
            },
        );
        Ok(0)
    }

    pub(super) fn drop_token(&mut self, id: &str) -> Result<u64, Refused> {
        let token = self.tokens.get_mut(id).ok_or_else(|| {
            Refused::new(
                codes::TOKEN_UNKNOWN,
                format!("token {id} is not known"),
                "`khactl token list` lists the tokens",
            )
        })?;
        token.revoked = true;
        Ok(0)
    }
}
