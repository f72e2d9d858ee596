//! With a damaged file, a single node has all its data, or refuses to start, names the file and says what to do. It
//! never silently starts without some of its data.

use ringwork::core::wire::{self, Kind};
use ringwork::runtime::platform::files;
use ringwork_test_support::node::{Launch, RunningNode};
use serde::ser::{Serialize, SerializeTuple, Serializer};
use std::fs;
use std::path::{Path, PathBuf};

fn filled(data: &Path) -> usize {
    let node = RunningNode::start(data, &[]);
    for number in 0..200 {
        let body = format!(r#"{{"text": "message {number} {}"}}"#, "x".repeat(500));
        assert_eq!(node.ask("POST", "/chat/users/ann/messages", &body).status, 201);
    }
    let count = node.log_of("ann").len();
    node.stop();
    count
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x20;
    fs::write(path, bytes).unwrap();
}

/// The journal with the largest number.
fn journal(data: &Path) -> PathBuf {
    let entries = fs::read_dir(data.join("store")).unwrap().flatten().map(|e| e.path());
    entries.filter(|p| p.extension().is_some_and(|e| e == "wal")).max().unwrap()
}

fn refusal(data: &Path) -> String {
    let (code, said) = RunningNode::refused(data, &[]);
    assert_eq!(code, Some(1), "{said}");
    said
}

#[test]
fn a_damaged_ring_or_identity_file_stops_the_start_and_the_suggested_fix_works() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let count = filled(&data);
    for name in ["ring", "identity"] {
        let path = data.join(name);
        let whole = fs::read(&path).unwrap();
        for damage in [0, whole.len() / 2, whole.len() - 1] {
            flip(&path, damage);
            let said = refusal(&data);
            assert!(said.contains(&path.display().to_string()) && said.contains("Way out"), "{said}");
            assert!(said.contains("damaged"), "{said}");
            fs::write(&path, &whole).unwrap();
        }
        fs::write(&path, &whole[..whole.len() / 2]).unwrap();
        assert!(refusal(&data).contains(&path.display().to_string()));
        fs::write(&path, &whole).unwrap();
    }
    // Apply the fix that the message suggests for the identity file: restore its previous version.
    flip(&data.join("identity"), 20);
    assert!(refusal(&data).contains("identity.previous"));
    fs::rename(data.join("identity.previous"), data.join("identity")).unwrap();
    let node = RunningNode::start(&data, &[]);
    assert_eq!(node.log_of("ann").len(), count);
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        let place = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &place),
            false => drop(fs::copy(entry.path(), place).unwrap()),
        }
    }
}

#[test]
fn a_journal_that_was_cut_or_damaged_stops_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let count = filled(&data);
    let path = journal(&data);
    let aside = directory.path().join("aside");
    copy(&data, &aside);
    let whole = fs::read(&path).unwrap();
    let used = whole.iter().rposition(|byte| *byte != 0).unwrap();
    let places = [0, 60, used / 5, used / 3, used / 2, used - 300, used - 10];
    let mut refusals = 0;
    for at in places {
        flip(&path, at);
        match Launch::new(&data).attempt() {
            // Some bytes of a batch header do not affect its content, and the engine does not check them.
            Ok(node) => {
                assert_eq!(node.log_of("ann").len(), count, "byte {at}: a node that starts has everything")
            }
            Err((code, said)) => {
                refusals += 1;
                assert_eq!(code, Some(1), "byte {at} of {used}: {said}");
                assert!(said.contains("damaged") && said.contains("Way out"), "byte {at}: {said}");
                assert!(said.contains(&data.display().to_string()), "byte {at}: {said}");
            }
        }
        // Restore the whole directory: a node that started has written more, so the old journal would look truncated.
        fs::remove_dir_all(&data).unwrap();
        copy(&aside, &data);
    }
    assert!(refusals == places.len(), "{refusals} of {} places were noticed", places.len());
    fs::write(&path, &whole[..used / 2]).unwrap();
    assert!(refusal(&data).contains("Way out"));
    fs::write(&path, &whole).unwrap();
    let node = RunningNode::start(&data, &[]);
    assert_eq!(node.log_of("ann").len(), count, "put back, everything is there");
}

/// Bytes that serialize without a length prefix.
struct Plain(Vec<u8>);

impl Serialize for Plain {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = serializer.serialize_tuple(self.0.len())?;
        self.0.iter().try_for_each(|byte| bytes.serialize_element(byte))?;
        bytes.end()
    }
}

/// Simulates a reboot of the machine by changing the boot id in a stopped node's identity file.
fn restart_machine(data: &Path) {
    let this = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let path = data.join("identity");
    let file = fs::read(&path).unwrap();
    let (version, body) = wire::open(Kind::Identity, &file).unwrap();
    let mut body = body.to_vec();
    let at = body.windows(this.len()).position(|window| window == this.as_bytes()).unwrap();
    body[at..at + 8].copy_from_slice(b"formerly");
    files::write_whole(&path, Kind::Identity, version, &Plain(body)).unwrap();
}

/// Simulates a torn write: one page of the last writes did not reach the disk, but later pages did.
#[test]
fn a_loss_of_power_stops_no_start_whatever_the_durability() {
    for durability in ["sync", "interval", "os"] {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let settings = [format!("store.durability={durability}")];
        let settings = settings.each_ref().map(String::as_str);
        let node = RunningNode::start(&data, &settings);
        let put = |key: &str| {
            // The value is longer than a page and does not compress.
            let mut state = 1u32;
            let noise = std::iter::repeat_with(|| {
                state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                char::from(b'0' + (state >> 24) as u8 % 75)
            });
            let value: String = noise.take(30_000).collect();
            let answer = node.ask("PUT", &format!("/buckets/b/keys/{key}?w=3"), &value);
            assert!(answer.status < 300, "{} {}", answer.status, answer.body);
        };
        put("first");
        let path = journal(&data);
        let synced = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
        let mark = fs::read(data.join("store/synced-commit")).unwrap();
        put("last");
        node.kill();

        // The power went before the sync of the last write, so nothing follows that write, and nothing says more.
        let page = (synced / 4096 + 3) * 4096;
        let mut torn = fs::read(&path).unwrap();
        assert!(torn[page..page + 4096].iter().any(|byte| *byte != 0));
        torn[page..page + 4096].fill(0);
        torn[page + 3 * 4096..].fill(0);
        fs::write(&path, torn).unwrap();
        fs::write(data.join("store/synced-commit"), mark).unwrap();

        // Without a reboot a torn write is impossible, so the node treats it as damage.
        let aside = directory.path().join("aside");
        copy(&data, &aside);
        assert!(refusal(&data).contains("Way out"), "{durability}");
        fs::remove_dir_all(&data).unwrap();
        copy(&aside, &data);

        restart_machine(&data);
        let node = RunningNode::start(&data, &settings);
        assert_eq!(node.ask("GET", "/buckets/b/keys/first", "").status, 200, "{durability}");
        assert_eq!(node.ask("GET", "/buckets/b/keys/last", "").status, 404, "{durability}");
        let kept = data.join("store.cut-2").join(path.file_name().unwrap());
        assert!(kept.exists() && node.log().contains(&kept.display().to_string()), "{}", node.log());
        node.stop();
        RunningNode::start(&data, &settings).stop();
    }
}

const SWEPT_SETTINGS: [&str; 2] = ["cluster.ring_size=8", "store.durability=sync"];
const SWEPT_KEYS: usize = 12;

/// A killed node with half of its keys in tables, and the others in its journal.
fn killed_with_tables(data: &Path) {
    let node = RunningNode::start(data, &SWEPT_SETTINGS);
    for key in 0..SWEPT_KEYS {
        assert_eq!(
            node.ask("PUT", &format!("/buckets/b/keys/{key}?w=3"), &format!("value{key}")).status,
            204
        );
        if key == SWEPT_KEYS / 2 {
            assert!(node.run(&["set", "repair.items_per_second", "500"]).status.success());
            assert!(node.run(&["compact"]).status.success());
        }
    }
    node.kill();

    let path = journal(data);
    let used = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    fs::File::options().write(true).open(path).unwrap().set_len(used as u64 + 64).unwrap();
}

/// The number of keys that can be read. No value may be wrong.
fn swept_keys(node: &RunningNode) -> usize {
    let has = |key: &usize| {
        let answer = node.ask("GET", &format!("/buckets/b/keys/{key}"), "");
        assert!(answer.status == 404 || answer.body == format!("value{key}"), "{}", answer.body);
        answer.status == 200
    };
    (0..SWEPT_KEYS).filter(has).count()
}

/// The store's own files are swept more closely in `storage/engine/damage/sweep.rs`.
fn sweep(is_reboot: bool) {
    let directory = tempfile::tempdir().unwrap();
    let (data, whole) = (directory.path().join("data"), directory.path().join("whole"));
    killed_with_tables(&data);
    if is_reboot {
        restart_machine(&data);
    }
    copy(&data, &whole);

    let files = fs::read_dir(&data).unwrap().flatten().map(|entry| entry.path());
    let files = files.filter(|path| path.is_file() && path.extension().is_none() && !path.ends_with("lock"));
    let files = Vec::from_iter(files.chain([journal(&data)]));
    assert!(files.len() >= 7, "{files:?}");

    let damages: [fn(&mut Vec<u8>); 5] = [
        |content| content[0] ^= 1,
        |content| content.iter_mut().rev().find(|byte| **byte != 0).into_iter().for_each(|byte| *byte ^= 1),
        |content| content.fill(0),
        |content| content.truncate(content.len() / 2),
        Vec::clear,
    ];
    for (path, (number, damage)) in files.iter().flat_map(|path| (0..).zip(damages).map(move |it| (path, it)))
    {
        fs::remove_dir_all(&data).unwrap();
        copy(&whole, &data);
        let mut content = fs::read(path).unwrap();
        damage(&mut content);
        if content.is_empty() { fs::remove_file(path) } else { fs::write(path, content) }.unwrap();

        let what = format!("damage {number} of {}", path.display());
        match Launch::new(&data).set(&SWEPT_SETTINGS).attempt() {
            Ok(node) => assert_eq!(swept_keys(&node), SWEPT_KEYS, "{what}"),
            Err((_, said)) => {
                assert!(said.contains("Way out") && said.contains(&*data.to_string_lossy()), "{what}: {said}")
            }
        }
    }
}

#[test]
fn all_data_or_a_refusal_after_a_kill() {
    sweep(false);
}

#[test]
fn all_data_or_a_refusal_after_a_reboot() {
    sweep(true);
}

#[test]
fn an_operator_accepts_a_loss() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    killed_with_tables(&data);
    restart_machine(&data);
    let path = journal(&data);
    for (at, _) in fs::read(&path).unwrap().windows(6).enumerate().filter(|(_, bytes)| bytes == b"value9") {
        flip(&path, at);
    }

    // A refusal changes nothing, so a service manager may try as often as it likes.
    for _ in 0..2 {
        let said = refusal(&data);
        assert!(said.contains(&*path.to_string_lossy()) && said.contains("--accept-loss"), "{said}");
    }
    let node = Launch::new(&data).flag("--accept-loss").attempt().unwrap();
    assert_eq!(swept_keys(&node), SWEPT_KEYS - 1);
    assert!(String::from_utf8_lossy(&node.run(&["doctor"]).stdout).contains("store.damaged"));
    assert!(node.ask("GET", "/metrics", "").body.contains("\nringwork_store_damage_kept 1\n"));

    node.stop();
    assert_eq!(swept_keys(&RunningNode::start(&data, &[])), SWEPT_KEYS - 1);
}

#[test]
fn a_missing_identity_or_ring_file_stops_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let count = filled(&data);
    for name in ["identity", "ring"] {
        let (path, aside) = (data.join(name), data.join("aside"));
        fs::rename(&path, &aside).unwrap();
        let said = refusal(&data);
        assert!(
            said.contains(&format!("{} is missing", path.display())) && said.contains("Way out"),
            "{said}"
        );
        assert!(!path.exists(), "nothing was put in its place");
        fs::rename(&aside, &path).unwrap();
    }
    let node = RunningNode::start(&data, &[]);
    assert_eq!(node.log_of("ann").len(), count);
}

/// A damaged identity file is fixed by restoring an older one. The node must not reuse a boot number afterwards.
#[test]
fn an_older_identity_file_gives_no_boot_number_twice() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let boot = |node: &RunningNode| node.ask("GET", "/admin/status", "").json()["boot"].as_u64().unwrap();
    RunningNode::start(&data, &[]).stop();
    let old = fs::read(data.join("identity")).unwrap();
    let mut last = 0;
    for _ in 0..2 {
        let node = RunningNode::start(&data, &[]);
        assert!(boot(&node) > last);
        last = boot(&node);
        node.stop();
    }
    fs::write(data.join("identity"), old).unwrap();
    assert!(boot(&RunningNode::start(&data, &[])) > last);
}

#[test]
fn a_missing_store_stops_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    filled(&data);
    fs::rename(data.join("store"), data.join("elsewhere")).unwrap();
    let said = refusal(&data);
    assert!(said.contains("missing") && said.contains("Way out"), "{said}");
    fs::rename(data.join("elsewhere"), data.join("store")).unwrap();
    RunningNode::start(&data, &[]).stop();
}
