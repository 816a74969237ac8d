use std::fs;

use super::*;

/// Builds a log's files.
#[derive(Default)]
struct Log {
    files: Vec<Vec<u8>>,
    crc: u32,
}

impl Log {
    /// Its first file has been purged, and entry 1 is committed.
    fn new() -> Self {
        let purged = Self {
            crc: 0x1234,
            ..Self::default()
        };
        purged.cut().write(1, 1).state(1, 1)
    }

    fn record(mut self, kind: i64, data: Vec<u8>) -> Self {
        self.crc = chained(self.crc, &data);
        let crc = self.crc;
        self.last().extend(framed(&Record { kind, crc, data }));
        self
    }

    fn last(&mut self) -> &mut Vec<u8> {
        self.files.last_mut().unwrap()
    }

    fn cut(mut self) -> Self {
        self.files.push(Vec::new());
        self.record(CHECKSUM, Vec::new())
    }

    fn entry(self, kind: i32, term: u64, index: u64, bytes: usize) -> Self {
        let data = vec![7; bytes];
        let entry = Entry {
            kind,
            term,
            index,
            data,
        };
        self.record(ENTRY, entry.encode_to_vec())
    }

    fn write(self, term: u64, index: u64) -> Self {
        self.entry(NORMAL, term, index, 1500)
    }

    fn state(self, term: u64, commit: u64) -> Self {
        let vote = 9;
        self.record(STATE, State { term, vote, commit }.encode_to_vec())
    }

    fn snapshot(self, term: u64, index: u64) -> Self {
        self.record(SNAPSHOT, Snapshot { index, term }.encode_to_vec())
    }

    fn edit(mut self, change: impl FnOnce(&mut Vec<u8>)) -> Self {
        change(self.last());
        self
    }

    fn preallocated(self) -> Self {
        self.edit(|file| file.resize(16_384, 0))
    }

    fn store(&self) -> tempfile::TempDir {
        let member = tempfile::tempdir().unwrap();
        let directory = member.path().join("wal");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("0.tmp"), [1; 64]).unwrap();
        for (number, bytes) in self.files.iter().enumerate() {
            fs::write(directory.join(format!("{number:016x}-0.wal")), bytes).unwrap();
        }
        member
    }

    /// The state after the commit, and the numbers of kept and dropped writes.
    fn committed(&self) -> (State, usize, usize) {
        let member = self.store();
        let before = Tail::read(member.path()).unwrap();
        before.commit().unwrap();
        let after = Tail::read(member.path()).unwrap();
        let bytes = fs::read(&after.path).unwrap();
        assert!(bytes[in_memory(after.offset)..].iter().all(|it| *it == 0));
        assert_eq!(
            before.writes(),
            before.committable_writes() + after.writes()
        );
        (after.state, before.committable_writes(), after.writes())
    }
}

fn state(term: u64, vote: u64, commit: u64) -> State {
    State { term, vote, commit }
}

#[test]
fn the_checksum_is_crc_32c_of_all_data() {
    assert_eq!(chained(chained(0, b"1234"), b"56789"), 0xe306_9283);
}

#[test]
fn the_tail_is_committed_up_to_its_first_membership_change() {
    let two = || Log::new().write(1, 2).write(1, 3);
    for (case, log, expected) in [
        ("no tail", Log::new(), (state(1, 9, 1), 0, 0)),
        ("writes", two().preallocated(), (state(1, 9, 3), 2, 0)),
        (
            "two files",
            two().cut().state(1, 1).write(1, 4),
            (state(1, 9, 4), 3, 0),
        ),
        (
            "a membership change",
            two().entry(1, 1, 4, 9).write(1, 5),
            (state(1, 9, 3), 2, 1),
        ),
        (
            "an overwritten membership change",
            two().entry(1, 1, 4, 9).write(2, 4).state(2, 1),
            (state(2, 9, 4), 3, 0),
        ),
        (
            "overwritten writes",
            two().entry(NORMAL, 2, 2, 0).state(2, 1),
            (state(2, 9, 2), 0, 0),
        ),
        (
            "a term that is not stored yet",
            two().write(2, 4),
            (state(2, 0, 4), 3, 0),
        ),
        (
            "a snapshot of this history",
            two().snapshot(1, 2).state(1, 2),
            (state(1, 9, 3), 1, 0),
        ),
        (
            "a snapshot of another history",
            two().snapshot(2, 2).state(2, 2),
            (state(2, 9, 2), 0, 0),
        ),
    ] {
        assert_eq!(log.committed(), expected, "{case}");
    }
}

#[test]
fn a_torn_last_record_is_overwritten() {
    let tears: [fn(&mut Vec<u8>); 3] = [
        |file| file.truncate(file.len() - 100),
        |file| file[3584..4096].fill(0),
        |file| file[4096..].fill(0),
    ];
    for tear in tears {
        let log = Log::new().write(1, 2).write(1, 3).edit(tear);
        assert_eq!(log.committed(), (state(1, 9, 2), 1, 0));
    }
}

/// Overwriting the damage would hide that the log has lost entries.
#[test]
fn a_damaged_log_is_refused() {
    let two = || Log::new().write(1, 2).write(1, 3);
    let mut gap = two().cut().write(1, 4).cut();
    gap.files.remove(1);
    for log in [
        two().edit(|file| file[2000] ^= 1),
        two().edit(|file| file[3584..4096].fill(0)).cut(),
        gap,
        Log::default(),
    ] {
        assert!(Tail::read(log.store().path()).is_err());
    }
}
