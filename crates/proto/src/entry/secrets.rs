//! Converts sealed secrets and join tokens, which several entries contain.

use khactl_model::command::{AddToken, SealedSecret};
use khactl_model::state::Role;

use super::error::{EntryError, field};
use crate::v1;

pub(super) fn secret_to(secret: SealedSecret) -> v1::SealedSecret {
    v1::SealedSecret {
        name: secret.name,
        sealed: secret.sealed.into(),
        public_pem: secret.public_pem,
    }
}

pub(super) fn secret_from(secret: v1::SealedSecret) -> SealedSecret {
    SealedSecret {
        name: secret.name,
        sealed: secret.sealed.to_vec(),
        public_pem: secret.public_pem,
    }
}

pub(super) fn token_to(token: AddToken) -> v1::AddToken {
    v1::AddToken {
        id: token.id,
        secret_hash: token.secret_hash.into(),
        role: token.role.as_str().to_owned(),
        host_name: token.host_name.unwrap_or_default(),
        expires_at_ms: token.expires_at_ms,
        uses: token.uses,
    }
}

pub(super) fn token_from(token: v1::AddToken) -> Result<AddToken, EntryError> {
    Ok(AddToken {
        role: field("role", &token.role, Role::parse(&token.role))?,
        host_name: optional(&token.host_name),
        id: token.id,
        secret_hash: token.secret_hash.to_vec(),
        expires_at_ms: token.expires_at_ms,
        uses: token.uses,
    })
}

fn optional(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
