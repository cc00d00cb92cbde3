//! The fencing tokens of a request, and the ways in which a node asks the sender to resend a request.
//!
//! A sender that would return to another region attaches that region's handover epoch, so that a handover stops only
//! the traffic that it may move. The tokens are a parameter of every item request, and a [`Hold`] or a [`Redirect`] is
//! part of its error.
//!
//! # Invariants
//!
//! - A request has tokens, even if they are empty, only if its sender resends the requests that it is asked to hold.
//! - The text forms appear in headers and peer messages, and must not change.
//!
//! Tested below and by `property_tests.rs`.

use meridian_base::{JobToken, RegionId};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Distinguishes the token of a table from that of a region.
const TABLE_PREFIX: &str = "table/";
/// Marks the token of a job. The number of the job's region follows.
const JOB_PREFIX: &str = "job/";

/// Handover epochs by region name, and the epochs of the write regions to which a request was sent. The text form is
/// `us-east-1=7,table/orders=3`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tokens(Arc<BTreeMap<String, u64>>);

impl Tokens {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a handover to a region could fence the request.
    pub fn has_region_token(&self) -> bool {
        self.0.keys().any(|name| !name.starts_with(TABLE_PREFIX) && !name.starts_with(JOB_PREFIX))
    }

    pub fn with_table(self, table: &str, epoch: u64) -> Tokens {
        self.with(&format!("{TABLE_PREFIX}{table}"), epoch)
    }

    /// The token for a table. A request has one if it was sent to that table's write region.
    pub fn table_token(&self, table: &str) -> Option<u64> {
        let token = self.0.iter().find(|(name, _)| name.strip_prefix(TABLE_PREFIX) == Some(table));
        token.map(|(_, epoch)| *epoch)
    }

    /// The token of the job that sent the request.
    pub fn job_token(&self) -> Option<JobToken> {
        self.0.iter().find_map(|(name, number)| {
            let region = RegionId::from_u32(name.strip_prefix(JOB_PREFIX)?.parse().ok()?);
            Some(JobToken { region, number: *number })
        })
    }

    pub fn with_job(self, token: JobToken) -> Tokens {
        self.with(&format!("{JOB_PREFIX}{}", token.region.to_u32()), token.number)
    }

    /// Adds a token. Of two for one region, the lower is kept, because it is fenced first.
    pub fn with(mut self, region: &str, epoch: u64) -> Tokens {
        let token = Arc::make_mut(&mut self.0).entry(region.to_owned()).or_insert(epoch);
        *token = epoch.min(*token);
        self
    }

    pub fn merged(self, other: &Tokens) -> Tokens {
        other.0.iter().fold(self, |all, (name, epoch)| all.with(name, *epoch))
    }

    /// Whether one of these fences refuses the request.
    pub fn are_refused_by(&self, fences: &BTreeMap<String, u64>) -> bool {
        self.0.iter().any(|(region, token)| fences.get(region).is_some_and(|fence| token <= fence))
    }
}

impl fmt::Display for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (region, epoch)) in self.0.iter().enumerate() {
            write!(f, "{}{region}={epoch}", if index == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("fencing tokens must have the form REGION=EPOCH, separated by commas")]
pub struct InvalidTokens;

impl FromStr for Tokens {
    type Err = InvalidTokens;

    fn from_str(text: &str) -> Result<Tokens, InvalidTokens> {
        text.split_terminator(',').try_fold(Tokens::default(), |tokens, token| {
            let (region, epoch) = token.rsplit_once('=').ok_or(InvalidTokens)?;
            Ok(tokens.with(region, epoch.parse().map_err(|_| InvalidTokens)?))
        })
    }
}

/// Why the sender must hold a request that had no effect, and resend it once the move has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// A handover has fenced one of the request's tokens.
    Fence,
    /// The region can neither evaluate nor forward the request, because the request is a transaction during an
    /// evacuation or because the region is catching up.
    Drain,
    /// The request was not sent to the current write region of its tables, and cannot be forwarded.
    Table,
}

impl Hold {
    pub fn name(self) -> &'static str {
        match self {
            Hold::Fence => "fence",
            Hold::Drain => "drain",
            Hold::Table => "table",
        }
    }

    pub fn from_name(name: &[u8]) -> Option<Hold> {
        [Hold::Fence, Hold::Drain, Hold::Table]
            .into_iter()
            .find(|hold| hold.name().as_bytes() == name)
    }
}

/// Where the sender must resend a request that had no effect, because this region can neither serve nor forward it. The
/// text form is `us-east-1;table/orders=3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redirect {
    pub region: String,
    /// The tokens to add, with which `region` refuses the request once the redirecting region has taken over.
    pub tokens: Tokens,
}

impl Redirect {
    pub fn parse(text: &str) -> Option<Redirect> {
        let (region, tokens) = text.split_once(';')?;
        Some(Redirect { region: region.to_owned(), tokens: tokens.parse().ok()? })
    }
}

impl fmt::Display for Redirect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{};{}", self.region, self.tokens)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_parsed_and_compared_with_fences() {
        let tokens: Tokens = "a=7,b=3".parse().unwrap();
        assert_eq!(tokens.clone().with("a", 9).with("b", 2).to_string(), "a=7,b=2");
        let is_fenced =
            |region: &str, fence| tokens.are_refused_by(&[(region.into(), fence)].into());
        assert!(is_fenced("a", 7) && is_fenced("b", 4));
        assert!(!is_fenced("a", 6) && !is_fenced("c", 9));
        assert_eq!("".parse(), Ok(Tokens::default()));
        for invalid in ["a", "a=x", "a=1,,b=2"] {
            assert_eq!(invalid.parse::<Tokens>(), Err(InvalidTokens), "{invalid}");
        }
    }
}
