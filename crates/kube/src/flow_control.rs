//! Finds an API server's busiest users in the requests that API Priority and Fairness has queued or is executing.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use http::Method;

use crate::{Api, ApiError};

/// An overloaded server is slow to accept a connection, and to answer.
pub const TIMEOUT: Duration = Duration::from_secs(45);
const PATH: &str = "/debug/api_priority_and_fairness/dump_requests";
const USERS_MAX: usize = 3;
const NAME_CHARS_MAX: usize = 160;

/// The users whose requests need the most seats, with the number of those requests. The names are safe to print.
pub async fn busiest_users(api: &Api) -> Result<Vec<(String, u32)>, ApiError> {
    let path = format!("{PATH}?includeRequestDetails=1");
    let dump = api
        .send_within(TIMEOUT, Method::GET, &path, ["text/plain"; 2], Vec::new())
        .await?;
    Ok(parse(&dump).unwrap_or_default())
}

/// The columns differ between Kubernetes versions, and their values are not escaped.
fn parse(dump: &str) -> Option<Vec<(String, u32)>> {
    let mut rows = dump
        .lines()
        .map(|line| line.split(", ").map(str::trim).collect::<Vec<_>>());
    let header = rows.next()?;
    let column = |name: &str| header.iter().position(|found| *found == name);
    let (user_at, seats_at) = (column("UserName")?, column("InitialSeats")?);
    let mut totals: BTreeMap<&str, (u64, u32)> = BTreeMap::new();
    for row in rows.filter(|row| !row.contains(&PATH)) {
        let seats = row.get(seats_at).and_then(|text| text.parse::<u16>().ok());
        if let Some((user, seats)) = row.get(user_at).copied().zip(seats) {
            let total = totals.entry(user).or_default();
            *total = (total.0 + u64::from(seats.max(1)), total.1 + 1);
        }
    }
    let mut ranked: Vec<_> = totals.into_iter().collect();
    ranked.sort_by_key(|(_, total)| Reverse(*total));
    let busiest = ranked.into_iter().take(USERS_MAX);
    Some(
        busiest
            .map(|(user, (_, requests))| (printable(user), requests))
            .collect(),
    )
}

/// A name reaches terminals and alert receivers, so it must hold no control characters, markup or sentences.
fn printable(name: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || ":-_.@/#=,+".contains(c);
    name.chars()
        .take(NAME_CHARS_MAX)
        .map(|c| if is_safe(c) { c } else { '?' })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_ranked_by_seats_and_their_names_are_made_printable() {
        let dump = format!(
            "PriorityLevelName, InitialSeats, UserName, Verb, APIPath\n\
             exempt,            1,            khactl,   get,  {PATH}\n\
             global-default,    1,            a\x1b[2J, get,  /api\n\
             global-default,    1,            a\x1b[2J, get,  /api\n\
             the rest of a path, with, commas\n\
             workload-low,      10,           greedy,   list, /api/v1/pods\n"
        );
        assert_eq!(
            parse(&dump).unwrap(),
            [("greedy".to_owned(), 1), ("a??2J".to_owned(), 2)]
        );
        assert_eq!(parse("404 page not found"), None);
    }
}
