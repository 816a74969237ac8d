//! The simulated network: loss, delay, duplication, reordering, one-way partitions and replay.

use super::host::Arrival;
use crate::random::Random;
use crate::timing::MS;

/// How many datagrams the recorder keeps; newer ones take the place of random older ones.
const TAPE: usize = 64;

/// A recorded datagram and its recipient.
type Recorded = (Arrival, usize);

/// Directed links and their fault settings.
#[derive(Default)]
pub(super) struct Network {
    /// Per sender, a bit mask of the hosts that it cannot reach.
    cut: [u16; super::HOSTS_MAX],
    pub(super) loss_percent: u64,
    pub(super) late_percent: u64,
    /// The maximum delay of a late datagram, in nanoseconds.
    pub(super) latest: u64,
    tape: Vec<Recorded>,
}

impl Network {
    pub(super) fn new(latest: u64) -> Self {
        Self {
            latest,
            ..Self::default()
        }
    }

    /// Drops messages from `from` to `to`.
    pub(super) fn cut(&mut self, from: usize, to: usize) {
        self.cut[from] |= 1 << to;
    }

    pub(super) fn heal(&mut self) {
        self.cut = [0; super::HOSTS_MAX];
    }

    pub(super) fn record(&mut self, random: &mut Random, recorded: Recorded) {
        if self.tape.len() < TAPE {
            self.tape.push(recorded);
        } else if random.below(8) == 0 {
            let index = usize::try_from(random.below(TAPE as u64)).unwrap_or(0);
            self.tape[index] = recorded;
        }
    }

    pub(super) fn recorded(&self, random: &mut Random) -> Option<Recorded> {
        let index = usize::try_from(random.below(self.tape.len() as u64)).ok()?;
        self.tape.get(index).copied()
    }

    /// After how long the copies of one datagram arrive: none, one or two.
    pub(super) fn deliveries(
        &self,
        random: &mut Random,
        from: usize,
        to: usize,
    ) -> [Option<u64>; 2] {
        let draw = random.next();
        if self.cut[from] & (1 << to) != 0 || draw % 100 < self.loss_percent {
            return [None, None];
        }
        let prompt = MS / 20 + (draw >> 8) % (MS / 2);
        if self.late_percent == 0 {
            return [Some(prompt), None];
        }
        let mut delay = || {
            let late = random.below(100) < self.late_percent;
            let reach = [MS, self.latest / 10, self.latest];
            let reach = reach[usize::try_from(random.below(3)).unwrap_or(0)];
            if late {
                prompt + random.below(reach)
            } else {
                prompt
            }
        };
        let (once, again) = (delay(), delay());
        [Some(once), (draw >> 40).is_multiple_of(16).then_some(again)]
    }
}
