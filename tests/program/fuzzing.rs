//! A short, deterministic run of the targets in `fuzz/`. Inputs are made by slicing, joining and mutating samples.

#[path = "../../fuzz/targets.rs"]
mod targets;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const INPUTS: u64 = 20_000;

/// The seed inputs.
const SAMPLES: [&[u8]; 20] = [
    b"\x00id, a_dt,b_i\r\n1, \"2026-12-31 23:59:59 +0100\",7\n\"a\"\"\nb\",NOW/DAY-1MONTH,\n",
    b"\x02id,a\n1,\"x\\u00e9,\\\"y\"\n2,a\\,b\\N\n",
    b"\x04{\"add\":{\"doc\":{\"id\":1.10,\"n_l\":{\"inc\":89014103211118510720}}},\"delete\":[1e400]}",
    b"l\0\0\0\x02h\x02w\x06inputsm\0\0\0\x01bh\x02w\x05queryl\0\0\0\x01h\x04w\x04linkw\x01_k\0\x01tw\x04truejj",
    b"\x0b\x0a\x01b\x12\x01k\x22\x11\x0a\x01v\x52\x0a\x0a\x05n_int\x12\x015\x32\x00",
    b"\x52\x0a\x01b\x2a\x0f\x1a\x0d\x12\x0b\x0a\x05\x0a\x01m\x10\x05\x32\x02\x0a\x00",
    b"\x19\x0a\x01b\x12\x05t_bin\x18\x01\x2a\x01a\x32\x01z\x6a\x03^a+",
    br#"R{"update":{"m_map":{"update":{"n_counter":1,"s_set":{"add_all":["a"]}}}},"remove":"f_flag"}"#,
    b"\x00\x91RWNET\r\n\x00\x00\x00\x20\x01\x00\x01\x00\x01",
    b"\x00GET /a HTTP/1.1\r\nhost: n\r\ncontent-length: 3\r\n\r\nabcGET / HTTP/1.1\r\n\r\n",
    b"\x08POST /a HTTP/1.1\r\nhost: n\r\ntransfer-encoding: chunked\r\n\r\n3;x\r\nabc\r\n0\r\n\r\n",
    b"\x01/types/t/buckets/a%2Fb/keys/c+d/_,t,1",
    b"\x02Basic YW5uOnBhc3N3b3Jk",
    b"\x03AQEBoqEepHIAAJW8ftfWo4CE8fhpAKmvtGs",
    b"\x04AQAAAAAAAAAB",
    b"\x05riak_kv.get",
    b"\x01+title:\"red apple\"~2^3 -(a OR b*) AND date:[2020-01-01T00:00:00Z TO *] /ap+le/ roam~1",
    b"\x04<schema name=\"s\" version=\"1.5\"><fields><field name=\"id\" type=\"string\"/></fields></schema>",
    b"store.durability=sync\nhttp.address=[::1]:80\nkv.object_bytes_max=1MiB\nquorum.w=all",
    b"\x07ringwork://shop/node/n%201",
];

fn input(random: &mut SmallRng) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..random.random_range(1..4) {
        let sample = SAMPLES[random.random_range(0..SAMPLES.len())];
        let (from, to) = (random.random_range(0..=sample.len()), random.random_range(0..=sample.len()));
        bytes.extend_from_slice(if from < to { &sample[from..to] } else { sample });
    }
    for _ in 0..random.random_range(0..6) {
        let at = random.random_range(0..bytes.len());
        match random.random_range(0..3) {
            0 => bytes[at] = random.random(),
            1 => bytes.insert(at, random.random()),
            _ => bytes.truncate(at.max(1)),
        }
    }
    bytes
}

#[test]
fn no_external_input_makes_a_parser_panic() {
    for (name, target) in targets::ALL {
        let inputs = if name == "settings" { INPUTS / 20 } else { INPUTS };
        for seed in 0..inputs {
            let input = input(&mut SmallRng::seed_from_u64(seed));
            let tried = std::panic::catch_unwind(|| target(&input));
            assert!(tried.is_ok(), "{name}, seed {seed}: {:?}", String::from_utf8_lossy(&input));
        }
    }
}
