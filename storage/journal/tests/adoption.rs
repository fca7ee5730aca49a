//! A journal as the source or target of a migration.

use framegate_storage::conformance::{Reports, Sample};
use framegate_storage::{Generation, LogStatus, Lsn, Pos, ShardId, ShardStore, StoreError};
use framegate_storage_journal::{Journal, Options};

const SHARD: ShardId = ShardId(0);

#[test]
fn an_adopted_journal_continues_the_log_of_another_store() {
    let dir = tempfile::tempdir().unwrap();
    let journal = Journal::open(Options::new(dir.path())).unwrap();
    journal.adopt(SHARD, Generation(7), Lsn(500)).unwrap();
    let claim = journal.claim(SHARD, Reports::new().sink()).unwrap();
    assert_eq!((claim.generation, claim.next), (Generation(7), Lsn(500)));
    let mut sample = Sample::new(1, claim.next);
    sample.append_many(&journal, &claim, 3, 100, true).unwrap();
    let next = Lsn(sample.last().0 + 1);
    let end = journal.next_pos(SHARD, sample.blocks[2].0).unwrap();
    journal.put_snapshot(&claim, next, end, &mut std::iter::empty()).unwrap();
    journal.finish_adoption(&claim).unwrap();
    drop(journal);

    let journal = Journal::open(Options::new(dir.path())).unwrap();
    journal.verify().unwrap();
    assert_eq!(journal.status(SHARD).unwrap(), LogStatus::Ready(Generation(7)));
    assert!(matches!(journal.adopt(SHARD, Generation(8), Lsn(1)), Err(StoreError::NotEmpty { .. })));
    assert_eq!(journal.claim(SHARD, Reports::new().sink()).unwrap().next, next);
    sample.check(&journal, Pos(0), 0, 1).unwrap();
}

#[test]
fn an_unfinished_journal_is_refused_until_it_is_erased() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Journal::open(Options::new(dir.path())).unwrap();
    std::fs::write(dir.path().join("notes"), "unrelated").unwrap();
    let journal = open();
    journal.adopt(SHARD, Generation(7), Lsn(500)).unwrap();
    let claim = journal.claim(SHARD, Reports::new().sink()).unwrap();
    Sample::new(1, claim.next).append_many(&journal, &claim, 3, 100, true).unwrap();
    journal.shutdown().unwrap();
    assert!(matches!(Journal::erase(dir.path()), Err(StoreError::InUse { .. })));
    assert!(matches!(Journal::open_locked_read_only(dir.path()), Err(StoreError::InUse { .. })));
    drop(journal);

    assert!(matches!(open().verify(), Err(StoreError::Unfinished { .. })));
    assert!(matches!(open().claim(SHARD, Reports::new().sink()), Err(StoreError::Unfinished { .. })));
    Journal::erase(dir.path()).unwrap();
    assert_eq!(open().status(SHARD).unwrap(), LogStatus::Empty);
    assert!(dir.path().join("notes").exists());
}
