//! The result of applying an entry, as its proposer receives it.

use khactl_model::state::Refused;
use prost::Message;

use super::error::EntryError;
use crate::v1::{self, answer::Outcome};

/// Encodes the result of applying an entry.
pub fn encode_answer(outcome: &Result<u64, Refused>) -> Vec<u8> {
    let outcome = match outcome {
        Ok(number) => Outcome::Accepted(v1::Accepted { number: *number }),
        Err(refused) => Outcome::Rejected(v1::Rejected {
            code: refused.code.to_owned(),
            wrong: refused.wrong.clone(),
            advice: refused.advice.clone(),
        }),
    };
    v1::Answer {
        outcome: Some(outcome),
    }
    .encode_to_vec()
}

/// Decodes the result of applying an entry.
///
/// # Errors
/// The bytes are not a valid answer.
pub fn decode_answer(bytes: &[u8]) -> Result<Result<u64, v1::Rejected>, EntryError> {
    match v1::Answer::decode(bytes)
        .map_err(EntryError::Malformed)?
        .outcome
        .ok_or(EntryError::Unknown)?
    {
        Outcome::Accepted(accepted) => Ok(Ok(accepted.number)),
        Outcome::Rejected(rejected) => Ok(Err(rejected)),
    }
}
