//! Counts the responses to one request, in the configuration under which it was sent (P5).

use crate::Configuration;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Answers {
    configuration: Configuration,
    yes: u16,
    no: u16,
}

impl Answers {
    pub(crate) fn new(configuration: Configuration) -> Self {
        Self {
            configuration,
            yes: 0,
            no: 0,
        }
    }

    pub(crate) fn yes(&mut self, host: u64) {
        self.yes |= self.bit(host);
        self.no &= !self.yes;
    }

    pub(crate) fn no(&mut self, host: u64) {
        self.no |= self.bit(host) & !self.yes;
    }

    /// The number of positive responses.
    pub(crate) fn count(&self) -> usize {
        count(self.yes)
    }

    /// The quorum size of the request's configuration.
    pub(crate) fn majority(&self) -> usize {
        self.configuration.majority()
    }

    pub(crate) fn won(&self) -> bool {
        self.count() >= self.majority()
    }

    /// Whether rejections have made a quorum impossible.
    pub(crate) fn lost(&self) -> bool {
        self.configuration.members().len() - count(self.no) < self.configuration.majority()
    }

    /// Whether a quorum responded, positively or not (P2).
    pub(crate) fn quorum_responded(&self) -> bool {
        count(self.yes | self.no) >= self.configuration.majority()
    }

    fn bit(&self, host: u64) -> u16 {
        self.configuration.index(host).map_or(0, |index| 1 << index)
    }
}

fn count(bits: u16) -> usize {
    bits.count_ones() as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Member;

    #[test]
    fn a_member_counts_once_and_a_non_member_never() {
        let members = [1, 2, 3].map(|id| Member {
            id,
            preference: 0,
            proposer: true,
        });
        let mut answers = Answers::new(Configuration::new(1, &members).expect("valid"));
        answers.yes(1);
        answers.yes(1);
        answers.yes(9);
        assert!(!answers.won() && !answers.lost() && !answers.quorum_responded());
        answers.no(2);
        assert!(answers.quorum_responded() && !answers.lost());
        answers.no(3);
        assert!(answers.lost());
        answers.yes(3);
        assert!(answers.won());
    }
}
