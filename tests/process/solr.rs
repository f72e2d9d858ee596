//! Solr's interface on a real node. The expected values are those of Solr 9.10;
//! `tests/drills/beside_solr.py` compares more.

mod definitions;
mod files;
mod random_changes;

use ringwork_test_support::node::{Launch, RunningNode};
use ringwork_test_support::wait::{PATIENCE, wait_until, waited_for_within};
use serde_json::{Value, json};
use std::io::{Read, Write};

const SHOP: &str = r#"[
    {"id": "1", "name_t": "red coat", "kind_s": "coat", "tags_ss": ["x", "y", "x"], "n_i": 2, "price": 10,
     "at_dt": "2020-01-31T23:30:00Z"},
    {"id": "2", "name_t": "blue <b> & hat", "kind_s": "hat", "n_i": 10, "price": 20},
    {"id": "3", "name_t": "red hat", "kind_s": "hat", "price": 35, "parts": [{"id": "4", "part_s": "brim"}]}
]"#;

/// A node with the index `shop`.
fn with_shop(test: impl FnOnce(&RunningNode)) {
    with_shop_and(&[], test);
}

fn with_shop_and(settings: &[&str], test: impl FnOnce(&RunningNode)) {
    let directory = tempfile::tempdir().unwrap();
    let node =
        RunningNode::start(&directory.path().join("data"), &[&["cluster.ring_size=8"], settings].concat());
    assert!(node.run(&["search", "index", "create", "shop"]).status.success());
    assert_eq!(update(&node, SHOP), 200);
    test(&node);
    node.stop();
}

fn update(node: &RunningNode, body: impl ToString) -> u16 {
    node.ask("POST", "/solr/shop/update?commit=true", &body.to_string()).status
}

/// `form` needs no escapes. The parameter `pick` points into the answer; by default to the ids.
fn select(node: &RunningNode, form: &str) -> Value {
    let escaped =
        |byte: u8| if b"=&".contains(&byte) { char::from(byte).to_string() } else { format!("%{byte:02x}") };
    let query: String = form.bytes().map(escaped).collect();
    let answer = node.ask("GET", &format!("/solr/shop/select?{query}"), "").json();
    let Some((_, pointer)) = form.split_once("&pick=") else {
        let documents = answer["response"]["docs"].as_array().unwrap_or_else(|| panic!("{form}: {answer}"));
        return documents.iter().filter_map(|document| document["id"].as_str()).collect::<String>().into();
    };
    answer.pointer(pointer).cloned().unwrap_or(answer)
}

#[test]
fn searches_are_answered_as_by_solr() {
    let ids = [
        ("q=red - hat&sort=id asc", "123"),
        ("q=blue&qt=/autocomplete", "2"),
        ("q=+red +filter(kind_s:hat OR n_i:10)", "3"),
        // The field makes no word of the dash, so AND refers to the word before it.
        (r#"q=name_t:red name_t:"-" AND name_t:hat"#, "3"),
        (r#"q=red -"-" AND hat&defType=edismax&qf=name_t"#, "3"),
        (r#"q=name_t:"hat red"~2"#, "3"),
        (r#"q=name_t:"red red"~2"#, ""),
        ("q=at_dt:[2020-02-01T12:00:00Z/DAY TO *]&TZ=Europe/Berlin", "1"),
        (r#"json={"query": "*:*", "filter": ["kind_s:hat"], "sort": "id desc"}"#, "32"),
        ("q=red hat (&defType=edismax&qf=name_t kind_s&sow=true&mm=2", "3"),
        ("q=nonsense 2&defType=edismax&qf=name_t n_i&q.op=AND", ""),
        ("q=n_i:abc name_t:/[/ blue&defType=edismax&qf=name_t", "2"),
        ("q=red AND hat&defType=dismax&qf=name_t&mm=1", "3"),
        ("q=red NOT hat&defType=dismax&qf=name_t&mm=1", "1"),
        ("q=coat AND&defType=dismax&qf=name_t&mm=1", "1"),
        ("q=hat&defType=dismax&qf=name_t&bq=n_i:10", "23"),
        ("q={!bool must=$a must_not=kind_s:coat}&a=name_t:red", "3"),
        ("q={!parent which=kind_s:*}part_s:brim", "3"),
        ("q={!child of=kind_s:*}name_t:red", "4"),
    ];
    let facet = "q=*:*&facet=true&fq={!tag=k}kind_s:coat&facet.field=";
    let range = "q=*:*&facet=true&facet.range=n_i&facet.range.start=0&facet.range.end=9&facet.range.gap=5";
    let parts = [
        ("q=id:1&fl=*_s,cost:price&pick=/response/docs".into(), json!([{"kind_s": "coat", "cost": 10.0}])),
        ("q=id:3&fl=id,parts,[child]&pick=/response/docs/0/parts".into(), json!([{"id": "4"}])),
        ("q=id:3&fl=id,parts,[child limit=-1]&pick=/response/docs/0/parts".into(), json!([{"id": "4"}])),
        ("q=id:3&fl=id,[child]&pick=/response/docs".into(), json!([{"id": "3"}])),
        (format!("{facet}kind_s&pick=/facet_counts/facet_fields/kind_s"), json!(["coat", 1, "hat", 0])),
        (
            format!("{facet}tags_ss&json.nl=map&pick=/facet_counts/facet_fields/tags_ss"),
            json!({"x": 1, "y": 1}),
        ),
        (
            format!(
                "{facet}{{!ex=k key=all}}kind_s&f.kind_s.facet.missing=on&pick=/facet_counts/facet_fields/all"
            ),
            json!(["hat", 2, "coat", 1, null, 1]),
        ),
        (
            format!("{range}&facet.range.other=after&pick=/facet_counts/facet_ranges/n_i"),
            json!({"counts": ["0", 1, "5", 0], "gap": 5, "after": 1, "start": 0, "end": 10}),
        ),
        (
            format!(r"{facet}kind_s&facet.excludeTerms=x\,coat,hat&pick=/facet_counts/facet_fields/kind_s"),
            json!(["coat", 1]),
        ),
        ("q=*:*&stats=true&stats.field=n_i&pick=/stats/stats_fields/n_i/mean".into(), json!(6.0)),
        (
            "q=blue&hl=on&hl.fl=*_t&hl.encoder=html&pick=/highlighting/2/name_t".into(),
            json!(["<em>blue</em> &lt;b&gt; &amp; hat"]),
        ),
        ("q=*:*&facet.matches=a&pick=/error/msg".into(), json!("facet.matches is not supported")),
    ];

    with_shop(|node| {
        let ids = ids.map(|(form, ids)| (form.to_owned(), json!(ids)));
        ids.into_iter()
            .chain(parts)
            .for_each(|(form, expected)| assert_eq!(select(node, &form), expected, "{form}"));
    });
}

#[test]
fn the_limit_of_a_page_is_for_its_results_and_not_for_the_request() {
    with_shop(|node| {
        let documents: Value = (10..10_020).map(|id| json!({ "id": id.to_string() })).collect();
        assert_eq!(update(node, documents), 200);
        wait_until("all are found", || select(node, "q=*:*&pick=/response/numFound") == 10_014);

        assert_eq!(select(node, "q=id:1&rows=2147483647"), "1");
        assert_eq!(select(node, "q=*:*&start=20000"), "");
        for page in ["rows=1000000", "start=10000&rows=1", "rows=10001&sort=id asc&cursorMark=*"] {
            assert_eq!(select(node, &format!("q=*:*&{page}&pick=/error/code")), 400, "{page}");
        }
    });
}

#[test]
fn queries_and_scores_are_explained() {
    with_shop(|node| {
        let asked = "q=name_t:(RED^2 -ha*)&fq=n_i:[1 TO 5}&sort=id asc&hl=on&hl.fl=kind_s&debug=";
        let answer = select(node, &format!("{asked}true&pick="));
        assert_eq!(answer["highlighting"], json!({"1": {}}));
        assert_eq!(answer["debug"]["parsedquery"], "(name_t:red^2 -name_t:ha*)");
        assert_eq!(answer["debug"]["parsed_filter_queries"], json!(["n_i:[1 TO 5}"]));
        let text = answer["debug"]["explain"]["1"].as_str().unwrap();
        assert!(text.contains("n = 2 of N = 3") && text.contains("freq = 1, dl = 2"), "{text}");

        let answer = select(node, &format!("{asked}results&debug.explain.structured=true&pick="));
        let tree = &answer["debug"]["explain"]["1"];
        assert_eq!(tree["value"], answer["response"]["docs"][0]["score"]);
        assert_eq!(
            tree["details"][0]["details"][1],
            json!({"match": true, "value": 2.0, "description": "boost"})
        );
        assert_eq!(answer["debug"].get("parsedquery"), None);
        assert_eq!(select(node, &format!("{asked}most&pick=/error/code")), 400);
    });
}

#[test]
fn words_and_queries_are_suggested() {
    with_shop(|node| {
        assert_eq!(
            update(node, r#"[{"id": "5", "name_t": "blue coal"}, {"id": "6", "name_t": "coat"}]"#),
            200
        );
        let spelled =
            |form: &str| select(node, &format!("{form}&spellcheck=true&pick="))["spellcheck"].clone();
        let coam = json!({"numFound": 2, "startOffset": 7, "endOffset": 11, "suggestion": ["coat", "coal"]});
        assert_eq!(spelled("q=😀 red Coam&spellcheck.count=5"), json!({"suggestions": ["coam", coam]}));
        assert_eq!(spelled("q=red coal"), Value::Null, "both are in the index");

        let asked = "q=name_t:(bleu AND coam)&spellcheck.count=5&spellcheck.collate=true";
        assert_eq!(spelled(asked)["collations"], json!(["collation", "name_t:(blue AND coat)"]));
        let tried = spelled(&format!("{asked}&spellcheck.maxCollationTries=5"));
        assert_eq!(tried["collations"], json!(["collation", "name_t:(blue AND coal)"]));

        assert_eq!(
            spelled("q=red&spellcheck.q=coam (&spellcheck.collate=on&spellcheck.maxCollationTries=1")["collations"],
            json!([])
        );
        let is_suggested = |share| {
            !spelled(&format!("q=red coam&fq=*:*&fq=name_t:*&spellcheck.maxResultsForSuggest={share}"))
                .is_null()
        };
        assert_eq!([0.28, 0.4].map(is_suggested), [false, true], "two of five documents are found");
        assert!(!spelled(&format!("q={}coam", "red ".repeat(200))).is_null());

        let known = spelled("q=coal&spellcheck.alternativeTermCount=1&spellcheck.collate=true");
        assert_eq!(known["collations"], json!(["collation", "coat"]), "not the query itself");

        assert_eq!(update(node, r#"{"delete": "5"}"#), 200);
        let answer = node.ask("GET", "/solr/shop/spell?q=coal&spellcheck.dictionary=name_t", "").json();
        let (spelled, hits) = (&answer["spellcheck"], &answer["spellcheck"]["collations"][1]["hits"]);
        assert_eq!(spelled["suggestions"][1]["suggestion"], json!([{"word": "coat", "freq": 2}]));
        assert_eq!((&spelled["correctlySpelled"], hits), (&json!(false), &json!(2)));

        for wrong in ["spellcheck.dictionary=n_i", "spellcheck.count=101", "spellcheck.accuracy=2"] {
            assert_eq!(select(node, &format!("q=coam&spellcheck=true&{wrong}&pick=/error/code")), 400);
        }
    });
}

#[test]
fn only_point_fields_leave_out_unused_values() {
    with_shop(|node| {
        let types = r#"{"add-field-type": {"name": "trie", "class": "solr.TrieIntField"},
                        "add-field": {"name": "stars", "type": "trie"}}"#;
        assert_eq!(node.ask("POST", "/solr/shop/schema", types).status, 200);
        let document =
            |(id, stars): (usize, i32)| json!({"id": id + 5, "stars": stars, "sold_b": stars == 7});
        assert_eq!(
            update(node, [7, 10, -3, 2].into_iter().enumerate().map(document).collect::<Value>()),
            200
        );

        let counts = |name| {
            select(
                node,
                &format!(
                    "q=id:5&facet=on&facet.limit=3&facet.field={name}&pick=/facet_counts/facet_fields/{name}"
                ),
            )
        };
        wait_until("the index has the field", || counts("stars") == json!(["7", 1, "-3", 0, "2", 0]));
        assert_eq!([counts("sold_b"), counts("n_i")], [json!(["true", 1, "false", 0]), json!([])]);
    });
}

#[test]
fn updates_are_checked() {
    with_shop(|node| {
        let version =
            node.ask("GET", "/solr/shop/get?id=1&fl=_version_", "").json()["doc"]["_version_"].clone();
        let edit = json!([{"id": "1", "n_i": {"inc": 1}, "_version_": version}]);
        assert_eq!([update(node, &edit), update(node, &edit)], [200, 409]);
        for wrong in
            [json!({"n_i": {"set": "old"}}), json!({"kind_s": {"add": "hat"}}), json!({"name_t": {"inc": 1}})]
        {
            let (name, change) = wrong.as_object().unwrap().iter().next().unwrap();
            assert_eq!(update(node, json!([{"id": "1", name: change}])), 400, "{wrong}");
        }

        assert_eq!(update(node, json!([{"id": "4", "part_s": {"set": "band"}}])), 400, "a nested document");

        assert_eq!(
            update(node, r#"{"id": "2", "at_dt": {"set": "NOW"}} {"delete": {"query": "part_s:brim"}}"#),
            200
        );
        let found =
            ["q=at_dt:[NOW-1DAY TO *]", "q=n_i:3", "q=*:*&sort=id asc"].map(|form| select(node, form));
        assert_eq!(found, ["2", "1", "123"]);

        let float = r#"{"add-field-type": {"name": "narrow", "class": "solr.FloatPointField"},
                        "add-field": {"name": "n_f", "type": "narrow"}}"#;
        assert_eq!(node.ask("POST", "/solr/shop/schema", float).status, 200);
        let day = |fraction| format!("2020-01-01T00:00:00{fraction}Z");
        assert_eq!(update(node, json!([{"id": "5", "n_f": 0.1, "at_dts": [day("")]}])), 200);
        assert_eq!(
            update(node, json!([{"id": "5", "n_f": {"inc": 0.2}, "at_dts": {"remove": day(".000")}}])),
            200
        );
        assert_eq!(select(node, "q=n_f:0.3 -at_dts:*"), "5");
        assert_eq!(node.ask("POST", "/solr/shop/update?commitWithin=soon", "[]").status, 400);
    });
}

#[test]
fn duplicate_ids_need_a_setting() {
    let add = |node: &RunningNode, body: Value| {
        node.ask("POST", "/solr/shop/update?commit=true&overwrite=false", &body.to_string()).status
    };
    with_shop(|node| assert_eq!(add(node, json!([{"id": "1"}])), 409));

    with_shop_and(&["search.duplicate_ids=true"], |node| {
        assert_eq!(
            add(node, json!([{"id": "1", "n_i": 3}, {"id": "1", "n_i": 4}, {"id": "1", "n_i": 4}])),
            200
        );
        assert_eq!(select(node, "q=id:1"), "1111");
        assert_eq!(add(node, json!([{"id": "3"}])), 400, "it has a nested document");

        assert_eq!(update(node, json!({"delete": {"query": "n_i:4"}})), 200);
        assert_eq!(select(node, "q=id:1"), "11");
        assert_eq!(node.ask("GET", "/solr/shop/get?id=1", "").json()["doc"]["n_i"], 3, "the latest one");

        assert_eq!(update(node, json!([{"id": "1", "n_i": {"inc": 2}}])), 200);
        assert_eq!([select(node, "q=id:1"), select(node, "q=n_i:5")], ["1", "1"]);
    });
}

#[test]
fn a_single_copy_keeps_the_order_of_writes() {
    with_shop_and(&["quorum.n_val=1"], |node| {
        let changes = json!([{"id": "1", "n_i": 5}, {"id": "1", "n_i": 4}, {"id": "1", "n_i": {"inc": 3}}]);
        assert_eq!(update(node, changes), 200);
        assert_eq!(update(node, r#"{"delete": "2", "add": {"doc": {"id": "2", "n_i": 7}}}"#), 200);
        assert_eq!(select(node, "q=n_i:7&sort=id asc"), "12");
    });
}

#[test]
fn the_text_of_a_file_is_found() {
    with_shop(|node| {
        let page = "<html><title>Care</title><p>Wash it cold";
        let url = "/solr/shop/update/extract?commit=true&fmap.content=body_t&fmap.title=title_s";
        assert_eq!(node.ask("POST", &format!("{url}&literal.id=8"), page).status, 200);
        assert_eq!(node.ask("POST", &format!("{url}&literal.id=9&literal.title=Mine"), page).status, 200);
        assert_eq!([select(node, "q=body_t:cold&sort=id asc"), select(node, "q=title_s:Care")], ["89", "8"]);

        let shown = node.ask("POST", &format!("{url}&extractOnly=true&extractFormat=text"), page).json();
        assert_eq!(shown[""], "Wash it cold");
        assert_eq!(node.ask("POST", &format!("{url}&literal.id=7"), "\0\0").status, 400);
        assert_eq!(node.ask("POST", &format!("{url}&literal.id=7&xpath=/a"), page).status, 400);
    });
}

#[test]
fn ids_and_fields_are_guessed() {
    with_shop(|node| {
        let schema = r#"<schema autoCreateFields="true"><uniqueKey>id</uniqueKey>
            <fieldType name="string" class="solr.StrField"/><field name="id" type="string"/>
            <fieldType name="plongs" class="solr.LongPointField" multiValued="true"/>
            <fieldType name="text_general" class="solr.TextField"><analyzer><tokenizer name="standard"/></analyzer>
            </fieldType><dynamicField name="*_str" type="string" multiValued="true"/></schema>"#;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, schema).unwrap();
        assert!(
            node.run(&["search", "schema", "put", "any", file.path().to_str().unwrap()]).status.success()
        );
        assert!(node.run(&["search", "index", "create", "any", "--schema", "any"]).status.success());

        for text in ["2024", "words"] {
            let answer = node.ask("POST", "/solr/any/update/extract?commit=true", text);
            assert_eq!(answer.status, 200, "{}", answer.body);
        }
        assert!(node.ask("POST", "/solr/any/update/csv", "ID\n7").body.contains("in another case"));
        wait_until("both are found", || {
            node.ask("GET", "/solr/any/select?q=content:(2024+words)", "").json()["response"]["numFound"] == 2
        });
        assert!(node.ask("POST", "/solr/shop/update/extract", "words").body.contains("literal.id"));
    });
}

#[test]
fn an_empty_pivot_is_shown_with_missing_values() {
    with_shop(|node| {
        assert_eq!(update(node, r#"[{"id": "9", "outer_s": "a", "inner_s": "b"}]"#), 200);
        let query = "q=id:9&facet=true&facet.pivot={!key=p}outer_s,inner_s&f.inner_s.facet.offset=1\
            &pick=/facet_counts/facet_pivot/p/0";
        assert_eq!(select(node, query).get("pivot"), None);
        assert_eq!(select(node, &format!("facet.missing=true&{query}"))["pivot"], json!([]));
    });
}

#[test]
fn a_file_and_a_new_field_are_added() {
    with_shop(|node| {
        let field = json!({"add-field": {"name": "weight", "type": "long"}});
        assert_eq!(node.ask("POST", "/solr/shop/schema", &field.to_string()).status, 200);
        assert_eq!(node.ask("GET", "/search/schema/_yz_default", "").body.matches("weight").count(), 0);

        let file = tempfile::NamedTempFile::new().unwrap();
        let rows: String = (10..1210).map(|number| format!("{number};{number}\r\n")).collect();
        std::fs::write(&file, format!("\u{feff}id;weight\r\n{rows}9;heavy\r\n")).unwrap();
        let said =
            String::from_utf8(node.run(&["search", "add", "shop", file.path().to_str().unwrap()]).stderr)
                .unwrap();
        assert!(said.contains("line 1202: ") && said.contains("first 1000 documents are stored"), "{said}");

        std::fs::write(&file, "id\tweight\n8\t8\n").unwrap();
        assert!(node.run(&["search", "add", "shop", file.path().to_str().unwrap()]).status.success());

        assert_eq!(update(node, "[]"), 200);
        wait_until("the index has the field", || {
            select(node, "q=weight:[5 TO 100]&pick=/response/numFound") == 92
        });
    });
}

#[test]
fn the_documents_of_a_deleted_index_go_also_after_a_crash() {
    let deleted = "the documents of an index are deleted";
    // An attempt shows nothing if the documents are gone before the kill. The log may lack that line, too.
    wait_until("a node deletes them after its restart", || {
        let directory = tempfile::tempdir().unwrap();
        let launch = || Launch::new(&directory.path().join("data")).set(&["cluster.ring_size=8"]);
        let first = launch();
        let node = first.attempt().unwrap();
        assert!(node.run(&["search", "index", "create", "shop"]).status.success());
        let documents: Value = (0..2000).map(|id| json!({"id": id})).collect();
        assert_eq!(node.ask("POST", "/solr/shop/update", &documents.to_string()).status, 200);
        assert_eq!(node.ask("DELETE", "/search/index/shop", "").status, 204);
        node.kill();
        if std::fs::read_to_string(first.log()).unwrap().contains(deleted) {
            return false;
        }

        let node = launch().attempt().unwrap();
        let waited = waited_for_within(PATIENCE / 3, || node.log().contains(deleted));
        node.stop();
        waited.is_ok()
    });
}

#[test]
fn the_refusal_of_a_compressed_body_names_the_compression() {
    with_shop(|node| {
        let ask = |target: &str, encoding: &str, body: &[u8]| {
            let head = format!(
                "{target} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\ncontent-encoding: {encoding}\r\n\
                 content-type: application/json; charset=latin1\r\ncontent-length: {}\r\n\r\n",
                node.address,
                body.len()
            );
            let mut stream = std::net::TcpStream::connect(node.address).unwrap();
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
            std::io::read_to_string(stream).unwrap()
        };

        assert_eq!(node.ask("PUT", "/buckets/b/props", r#"{"props": {"allow_mult": true}}"#).status, 204);
        for target in [
            "POST /solr/shop/update",
            "POST /solr/shop/update/csv",
            "POST /solr/shop/update/extract?literal.id=5",
            "POST /solr/shop/select",
            "POST /solr/shop/schema",
            "PUT /search/schema/other",
            "POST /buckets/b/counters/c",
        ] {
            for (encoding, body) in [("gzip", b"\x1f\x8b\x08"), ("deflate", b"\x78\x9c\x03")] {
                let answer = ask(target, encoding, body);
                assert!(answer.starts_with("HTTP/1.1 400"), "{target}: {answer}");
                assert!(answer.contains(&format!("compressed ({encoding})")), "{target}: {answer}");
            }
        }

        // The header alone is no reason to refuse a body.
        for (encoding, body) in [("gzip", b"[{\"id\": \"u\"}]"), ("latin1", b"[{\"id\": \"\xfc\"}]")] {
            let answer = ask("POST /solr/shop/update", encoding, body);
            assert!(answer.starts_with("HTTP/1.1 200"), "{encoding}: {answer}");
        }
    });
}

#[test]
fn solr_routes_speak_http2() {
    with_shop(|node| {
        let body = |path: &str| {
            // GET and http from the static table, then the path as it is.
            let head = [&[0x82, 0x86, 0x04, u8::try_from(path.len()).unwrap()], path.as_bytes()].concat();
            let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            let headers = [0, 0, u8::try_from(head.len()).unwrap(), 1, 5, 0, 0, 0, 1];
            let mut stream = std::net::TcpStream::connect(node.address).unwrap();
            stream
                .write_all(&[&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &headers, &head].concat())
                .unwrap();
            loop {
                let mut header = [0; 9];
                stream.read_exact(&mut header).unwrap();
                let mut frame = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
                stream.read_exact(&mut frame).unwrap();
                if header[3] == 0 {
                    return String::from_utf8(frame).unwrap();
                }
            }
        };
        assert!(body("/solr/shop/select?q=id:1").contains("red coat"));
        assert!(body("/chat/users").contains("use HTTP/1.1"));
    });
}

#[test]
fn several_values_sort_by_the_one_that_comes_first() {
    with_shop(|node| {
        let documents = json!([
            { "id": "a", "n_is": [5, 1], "n_ds": [5, -1.5], "n_ss": ["y", "b"] },
            { "id": "b", "n_is": [3], "n_ds": [3], "n_ss": ["m"] },
            { "id": "c", "n_is": [2, 9], "n_ds": [2, 9], "n_ss": ["c", "z"] },
        ]);
        assert_eq!(update(node, documents), 200);

        for field in ["n_is", "n_ds", "n_ss"] {
            let sorted = |order| select(node, &format!("q=n_is:*&sort={field} {order}"));
            assert_eq!([sorted("asc"), sorted("desc")], ["acb", "cab"], "{field}");
        }
    });
}

fn schema_with(key: &str, inner: &str) -> String {
    format!(
        r#"<schema><uniqueKey>{key}</uniqueKey><fieldType name="s" class="solr.StrField"/>
           <field name="id" type="s"/><dynamicField name="*" type="s" multiValued="true"/>{inner}</schema>"#
    )
}

#[test]
fn a_changed_definition_loses_nothing_that_is_stored() {
    with_shop(|node| {
        let status = |method, path, body: &str| node.ask(method, path, body).status;
        let single = json!({ "add-field": { "name": "tags_ss", "type": "string" } });
        assert_eq!(status("POST", "/solr/shop/schema", &single.to_string()), 200);
        assert_eq!(
            node.ask("GET", "/solr/shop/get?id=1", "").json()["doc"]["tags_ss"],
            json!(["x", "y", "x"])
        );

        assert_eq!(status("PUT", "/search/index/shop", "{}"), 204);
        assert_eq!(status("PUT", "/search/index/shop", r#"{"schema": "_yz_default"}"#), 409);
        assert_eq!(node.ask("GET", "/search/index/shop", "").json()["schema"], "shop.managed");

        let other_key = schema_with("sku", r#"<field name="sku" type="s"/><field name="tags_ss" type="s"/>"#);
        assert_eq!(status("PUT", "/search/schema/shop.managed", &other_key), 409);
        assert_eq!(update(node, json!({ "delete": { "query": "*:*" } })), 200);
        wait_until("an empty index takes another key", || {
            status("PUT", "/search/schema/shop.managed", &other_key) == 204
        });
    });
}

#[test]
fn an_object_with_a_value_that_its_field_does_not_take_is_marked() {
    with_shop(|node| {
        assert_eq!(node.ask("PUT", "/buckets/b/props", r#"{"props": {"search_index": "shop"}}"#).status, 204);
        for (key, age) in [("whole", "41"), ("fraction", "41.5")] {
            node.ask("PUT", &format!("/buckets/b/keys/{key}"), &format!(r#"{{"age_i": {age}}}"#));
        }

        let found = |query: &str| select(node, &format!("q={query}&fl=_yz_rk&pick=/response/docs"));
        wait_until("both are indexed", || found("_yz_rb:b").as_array().is_some_and(|all| all.len() == 2));
        assert_eq!(found("_yz_err:1"), json!([{ "_yz_rk": "fraction" }]));
    });
}

#[test]
fn the_commands_take_files_as_they_are_meant_or_say_what_they_leave_out() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        std::fs::write(directory.path().join(name), text).unwrap();
        directory.path().join(name).display().to_string()
    };
    std::fs::create_dir(directory.path().join("lang")).unwrap();
    let english = r#"<field name="title" type="en"/><fieldType name="en" class="solr.TextField"><analyzer>
        <tokenizer name="standard"/><filter name="stop" words="lang/stopwords_en.txt"/></analyzer></fieldType>"#;
    let schema = write("schema.xml", &schema_with("id", english));

    with_shop(|node| {
        let said = |words: &[&str]| {
            let output = node.run(&[&["search"], words].concat());
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };

        write("lang/stopwords_en.txt", &"word\n".repeat(20_000));
        assert!(said(&["schema", "put", "own", &schema]).contains("lang/stopwords_en.txt"));
        write("lang/stopwords_en.txt", "acme\n");
        assert_eq!(said(&["schema", "put", "own", &schema]), "");

        said(&["index", "create", "log", "--schema", "own"]);
        let documents =
            r#"[{"commit": "9f", "id": "1", "title": "it"}, {"add": 1, "id": "2", "title": "acme"}]"#;
        said(&["add", "log", &write("log.json", documents)]);
        assert!(said(&["query", "log", "*:*"]).ends_with("2 of 2 documents\n"));
        assert!(
            said(&["query", "log", "title:it title:acme", "--fields", "id"])
                .starts_with("{\"id\":\"1\"}\n1 of 1")
        );
    });
}

#[test]
fn guessed_fields_beyond_the_room_of_a_schema_are_refused_as_such() {
    with_shop(|node| {
        let guessing = r#"<schema autoCreateFields="true"><fieldType name="s" class="solr.StrField"/>
            <fieldType name="plongs" class="solr.LongPointField"/><field name="id" type="s"/></schema>"#;
        assert_eq!(node.ask("PUT", "/search/schema/guessing", guessing).status, 204);
        assert_eq!(node.ask("PUT", "/search/index/wide", r#"{"schema": "guessing"}"#).status, 204);

        let add = |numbers: std::ops::Range<usize>| {
            let fields = numbers.map(|number| (format!("{number}{}", "x".repeat(1000)), json!(1)));
            let document = Value::from_iter(fields.chain([("id".to_owned(), json!("1"))]));
            node.ask("POST", "/solr/wide/update", &json!([document]).to_string())
        };
        assert_eq!(add(0..300).status, 200);
        let answer = add(300..600);
        assert!(answer.status == 400 && answer.body.contains("guessed fields"), "{answer:?}");
    });
}
