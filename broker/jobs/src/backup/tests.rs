use std::fs;
use std::time::Duration;

use prost::Message as _;
use selvedge_broker_core::issuer::{Issuer, Seal};
use selvedge_domain::rows::{Ca, Row as _};
use selvedge_domain::state::Meta;
use selvedge_domain::{RowChange, State};

use super::archive::{Writer, extract};
use super::report::Known;
use super::{Backups, Error, RecoveryKey, Settings, Source, Storage};

const NOW_MS: u64 = 1_800_000_000_000;
const DAY: Duration = Duration::from_secs(86_400);

fn cluster() -> (Issuer, RecoveryKey) {
    let dir = tempfile::tempdir().unwrap();
    let seal = Seal::File(dir.path().join("seal.key"));
    let (issuer, _) = Issuer::create(dir.path(), &seal, "test.example", [1; 16], NOW_MS).unwrap();
    let path = dir.path().join("recovery.key");
    RecoveryKey::create(&path, &issuer.anchors().pin().to_string()).unwrap();
    (issuer, RecoveryKey::load(&path).unwrap())
}

fn written(issuer: &Issuer, key: &RecoveryKey, name: &str, bytes: &[u8]) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), &key.public).unwrap();
    writer.add(name, bytes).unwrap();
    writer.finish(issuer).unwrap()
}

fn read(file: &[u8], key: &RecoveryKey) -> Result<Vec<u8>, Error> {
    let dir = tempfile::tempdir().unwrap();
    extract(file, key, dir.path())?;
    Ok(fs::read(dir.path().join("entry")).unwrap())
}

fn backups(broker: &str) -> Backups {
    let source = Source {
        settings: Settings { enabled: true, to: None, interval: DAY, keep: 14 },
        broker: broker.to_owned(),
        data_dir: "data".into(),
        node_dir: "node".into(),
        issuer_dir: "issuer".into(),
        seal: Seal::File("seal.key".into()),
        config: "broker.toml".into(),
        overrides: String::new(),
        files: Vec::new(),
    };
    Backups::new(source, [1; 16], 7)
}

#[test]
fn a_backup_needs_its_recovery_key_and_the_signature_of_its_cluster() {
    let (issuer, key) = cluster();
    let (other_issuer, other_key) = cluster();
    let bytes = vec![7_u8; 200_000];
    let file = written(&issuer, &key, "entry", &bytes);
    assert!(read(&file, &key).unwrap() == bytes);
    assert!(matches!(read(&file, &other_key), Err(Error::WrongKey)));
    assert!(matches!(read(&written(&other_issuer, &key, "entry", b"x"), &key), Err(Error::Signature)));
    assert!(matches!(read(&written(&issuer, &key, "a/entry", b"x"), &key), Err(Error::Damaged)));
}

#[test]
fn changed_missing_and_added_bytes_are_noticed() {
    let (issuer, key) = cluster();
    let mut file = written(&issuer, &key, "entry", b"state");
    for index in (0..file.len()).step_by(3) {
        assert!(matches!(read(&file[..index], &key), Err(Error::Truncated)), "{index}");
        let mut changed = file.clone();
        changed[index] ^= 1;
        assert!(read(&changed, &key).is_err(), "{index}");
    }
    file.push(0);
    assert!(matches!(read(&file, &key), Err(Error::Damaged)));
}

#[test]
fn each_emergency_rotation_withdraws_the_recovery_key() {
    let after_emergency = |compromised_below: u64| {
        let ca = Ca { compromised_below, ..Ca::default() };
        let row = RowChange { table: Ca::TABLE as u8, key: ca.key(), value: Some(ca.encode_to_vec().into()) };
        State::load(Meta::default(), [row]).unwrap()
    };
    let dir = tempfile::tempdir().unwrap();
    let mut own = backups("fra");
    own.source.node_dir = dir.path().to_owned();
    let (_, key) = cluster();
    for serial in [0, NOW_MS] {
        own.set_key(&key.public, &after_emergency(serial)).unwrap();
        assert_eq!(own.load_key(&after_emergency(serial)).unwrap().bytes, key.public.bytes);
        assert!(matches!(own.load_key(&after_emergency(serial + 1)), Err(Error::NoKey)));
    }
}

#[test]
fn a_damaged_recovery_key_is_not_a_missing_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(super::key::PUBLIC_FILE);
    let state = State::load(Meta::default(), Vec::<RowChange>::new()).unwrap();
    let mut own = backups("fra");
    own.source.node_dir = dir.path().to_owned();
    assert!(!own.has_key(&state));

    let key = super::PublicKey::parse(&"1a2b3c4d5e6fabcd".repeat(4)).unwrap();
    own.set_key(&key, &state).unwrap();
    let text = fs::read_to_string(&path).unwrap();
    assert_eq!(super::PublicKey::parse(&text).unwrap(), key, "earlier builds read it");
    for intact in [text.clone(), key.to_string()] {
        fs::write(&path, intact).unwrap();
        assert_eq!(own.load_key(&state).unwrap(), key);
    }
    for index in 0..text.len() {
        for damaged in [text[..index].to_owned(), format!("{}0{}", &text[..index], &text[index + 1..])] {
            fs::write(&path, &damaged).unwrap();
            assert!(matches!(own.load_key(&state), Err(Error::Key(_))) && own.has_key(&state), "{damaged}");
        }
    }
}

#[test]
fn a_broker_recognises_only_its_own_files() {
    let own = backups("fra");
    assert_eq!(own.time_in(&own.name(NOW_MS + 10)), Some(NOW_MS + 10));
    assert_eq!(own.time_in(&backups("fra-1").name(NOW_MS)), None);
    let restored = Backups::new(backups("fra").source, [1; 16], 17);
    assert_eq!(restored.time_in(&own.name(NOW_MS)), None);
    assert_eq!(own.time_in(&restored.name(NOW_MS)), None);
}

#[tokio::test]
async fn a_failed_copy_leaves_the_last_backup_and_no_partial_file() {
    let dir = tempfile::tempdir().unwrap();
    let good = dir.path().join("good");
    fs::write(&good, "state").unwrap();
    let storage = Storage::Directory(dir.path().to_owned());
    // A directory can be opened, but not read.
    storage.put(dir.path(), "new", "partial").await.unwrap_err();
    assert_eq!(storage.list("").await.unwrap(), [("good".to_owned(), 5)]);
}

#[test]
fn unfinished_setup_becomes_a_finding_within_a_working_day_and_a_failure_at_once() {
    let own = backups("fra");
    let kind = |known: &Known, has_key: bool, now_ms: u64, uptime: Duration| {
        known
            .report(&own.source, has_key, now_ms, uptime)
            .finding
            .map_or_else(String::new, |finding| finding.kind.to_string())
    };
    let mut known = Known { files: vec![own.file(NOW_MS, 1)], is_on_own_disk: true, ..Known::default() };
    assert_eq!(kind(&known, false, NOW_MS, Duration::ZERO), "");
    assert_eq!(kind(&known, false, NOW_MS, DAY / 3), "backup_no_key");
    assert_eq!(kind(&known, true, NOW_MS, Duration::ZERO), "");
    assert_eq!(kind(&known, true, NOW_MS, DAY), "backup_local");
    assert_eq!(kind(&known, true, NOW_MS + 3 * 86_400_000, DAY), "backup_overdue");
    known.failure = Some("full".to_owned());
    assert_eq!(kind(&known, true, NOW_MS, Duration::ZERO), "backup_failing");
}

#[test]
fn a_configuration_with_a_syntax_error_is_saved_with_its_overrides() {
    let dir = tempfile::tempdir().unwrap();
    let mut source = backups("fra").source;
    source.config = dir.path().join("broker.toml");
    source.overrides = "[backup]\nkeep = 3\n".to_owned();
    fs::write(&source.config, "[web").unwrap();
    let saved = super::contents::export_config(&source, &dir.path().join("copy")).unwrap();
    let saved = std::io::read_to_string(saved).unwrap();
    assert!(saved.starts_with("[web\n") && saved.contains("# [backup]\n# keep = 3"), "{saved}");
}

#[tokio::test]
async fn the_audit_log_is_stored_with_the_backups_and_restored() {
    use selvedge_storage::audit::{Journal, Options, StreamId, verify_stream};

    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let (issuer, _) = cluster();
    let issuer = std::sync::Arc::new(issuer);
    let key = RecoveryKey::create(&path("recovery.key"), &issuer.anchors().pin().to_string()).unwrap();
    let storage = Storage::Directory(path("safe"));
    fs::create_dir(path("safe")).unwrap();
    let mut own = backups("fra");
    own.source.data_dir = dir.path().to_owned();
    own.source.node_dir = dir.path().to_owned();
    own.source.settings.to = Some(storage.clone());

    let streams = [1, 2].map(|boot| StreamId { broker: 7, boot });
    for stream in streams {
        let journal = std::sync::Arc::new(Journal::open(&path("journal"), stream, Options::default()).unwrap());
        for round in 0..3 {
            tokio::task::spawn_blocking({
                let journal = journal.clone();
                move || journal.append(NOW_MS + round, b"{}").unwrap().wait().unwrap()
            })
            .await
            .unwrap();
            own.store_journal(&journal, &issuer, &key).await.unwrap();
        }
    }
    let names = Vec::from_iter(storage.audit().list("").await.unwrap().into_iter().map(|(name, _)| name));
    assert_eq!(names.len(), 4, "one file replaces those of the first boot: {names:?}");

    let restore = async |root: &str| {
        let stored = super::StoredAudit::find(&storage, "", &path("recovery.key"), dir.path()).await.unwrap();
        let root = path(root);
        tokio::task::spawn_blocking(move || stored.restore(&root, u64::MAX, |_| true).unwrap()).await.unwrap()
    };
    assert_eq!(restore("whole").await, Vec::<String>::new());
    for stream in streams {
        assert_eq!(verify_stream(&path("whole"), stream).unwrap().records, 3);
    }
    let middle = names.iter().find(|name| name.ends_with("-2-2-2-7.audit")).unwrap();
    fs::remove_file(path("safe/audit").join(middle)).unwrap();
    assert_eq!(restore("part").await, [format!("audit records 2 to 2 of stream {} are missing", streams[1])]);
}
