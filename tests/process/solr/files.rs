//! Schemas and spreadsheets as applications and people write them.

use super::{select, with_shop};
use ringwork_test_support::node::RunningNode;
use serde_json::json;
use std::path::Path;

fn write(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// What a `search` command prints, or its error.
fn run(node: &RunningNode, words: &[&str]) -> Result<String, String> {
    let output = node.run(&[&["search"], words].concat());
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn a_large_schema_in_several_files_is_searched_with_the_nearest_filters() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| write(directory.path(), name, text);
    let fields = (0..2000).map(|number| format!(r#"<dynamicField name="words_{number}_*" type="words"/>"#));
    write("german/fields.xml", &String::from_iter(fields));
    write("german/letters.txt", "# Umlauts\r\n\"\\u00fc\" => \"ue\"\r\n");
    write("german/kept.txt", "e-mail\n");
    std::fs::write(directory.path().join("german/latin.txt"), b"f\xfcr\n").unwrap();
    write("german/huge.txt", &"one, two\n".repeat(100_000));
    write(
        "types.xml",
        r#"<types><fieldType name="s" class="solr.StrField"/><fieldType name="words" class="solr.TextField"><analyzer>
           <charFilter class="solr.MappingCharFilterFactory" mapping="german/letters.txt"/>
           <tokenizer class="solr.WhitespaceTokenizerFactory"/><filters/>
           <filter class="solr.WordDelimiterGraphFilterFactory" protected="german/kept.txt"/>
           <filter class="solr.StopFilterFactory" words="german/latin.txt"/>
           <filter class="solr.ManagedStopFilterFactory" managed="${solr.core.name}"/>
           <filter class="solr.SynonymGraphFilterFactory" synonyms="german/huge.txt"/>
           <filter class="solr.ICUFoldingFilterFactory"/></analyzer></fieldType></types>"#,
    );
    let text = r#"<?xml version="1.0"?><!DOCTYPE schema [<!ENTITY fields SYSTEM "fields.xml">]><schema>
        <field name="id" type="s"/>&fields;
        <xi:include href="../types.xml" xmlns:xi="http://www.w3.org/2001/XInclude"/></schema>"#;
    let schema = write("german/schema.xml", text);

    with_shop(|node| {
        assert!(node.ask("PUT", "/search/schema/large", text).body.contains("search schema put"));
        let notes = run(node, &["schema", "put", "large", &schema]).unwrap();
        for said in [
            "managedstop is left out",
            "latin.txt: the input is not text",
            "icufolding is",
            "you do not use: german/huge.txt",
        ] {
            assert!(notes.contains(said), "{notes}");
        }
        assert!(run(node, &["schema", "get", "large"]).unwrap().contains("words_1999_*"));

        run(node, &["index", "create", "pages", "--schema", "large"]).unwrap();
        let page = write("page.json", r#"{"id": "1", "words_1999_a": "Grüße e-mail Café-Haus"}"#);
        run(node, &["add", "pages", &page]).unwrap();
        for (word, count) in [("gruesse", 1), ("CAFE", 1), ("e-mail", 1), ("mail", 0)] {
            let found = run(node, &["query", "pages", &format!("words_1999_a:{word}")]).unwrap();
            assert!(found.ends_with(&format!("of {count} documents\n")), "{word}: {found}");
        }
    });
}

#[test]
fn a_spreadsheet_is_read_as_it_is_meant_or_the_refusal_names_the_option() {
    let directory = tempfile::tempdir().unwrap();
    with_shop(|node| {
        let add = |text: &str, options: &[&str]| {
            run(node, &[&["add", "shop", &write(directory.path(), "sheet.csv", text)], options].concat())
        };
        let stored = |id: &str| select(node, &format!("q=id:{id}&fl=price,at_dt&pick=/response/docs/0"));

        let said = add("\u{feff}Prices, March;;\r\n;;\r\nid;price;at_dt\r\n7;1.234,5;04.03.2026\r\n", &[]);
        assert!(said.unwrap().contains("named in line 3"));
        assert_eq!(stored("7"), json!({ "price": 1234.5, "at_dt": "2026-03-04T00:00:00Z" }));

        let unclear = "Prices;of March\nid;price;at_dt\n8;1,250;04/03/2026\n";
        let options = ["--skip-lines", "1", "--decimal-separator", "comma", "--date-order", "mdy"];
        for given in [2, 4] {
            let refusal = add(unclear, &options[..given]).unwrap_err();
            assert!(refusal.contains("line 3: ") && refusal.contains(options[given]), "{refusal}");
        }
        add(unclear, &options).unwrap();
        assert_eq!(stored("8"), json!({ "price": 1.25, "at_dt": "2026-04-03T00:00:00Z" }));

        let refusal = add(&format!("{}id;price\n9;1\n", "A note\n".repeat(25)), &[]).unwrap_err();
        assert!(refusal.contains("--skip-lines 25"), "{refusal}");

        let rows = String::from_iter((100..1200).map(|id| format!("{id};7\n")));
        let refusal = add(&format!("id;price\n10;1.234\n{rows}11;12,5\n"), &[]).unwrap_err();
        assert!(refusal.contains("--decimal-separator"), "{refusal}");

        assert!(add(r#"{"id": "9"}"#, &options[2..]).unwrap_err().contains("are for CSV"));
        for refused in [r#"{"id": "9", "price": "dear"}"#, "id,price\n9,dear", r#"{"price": 1}"#] {
            let refusal = add(refused, &[]).unwrap_err();
            assert!(refusal.contains("line ") && !refusal.contains("responseHeader"), "{refusal}");
        }
    });
}

#[test]
fn the_limits_of_a_large_schema_and_of_a_mapping_are_named() {
    let fields = String::from_iter((0..4000).map(|number| format!(r#"<field name="f{number}" type="s"/>"#)));
    let mapped = format!(
        r#"<fieldType name="m" class="solr.TextField"><analyzer><charFilter name="mapping" mapping="map"/></analyzer>
           </fieldType><file name="map">"a" => "{}"</file>"#,
        "b".repeat(17)
    );

    with_shop(|node| {
        let schema = super::schema_with("id", &(fields + &mapped));
        let report = node.ask("PUT", "/search/schema/large?report=true", &schema).body;
        assert!(report.contains("cannot be searched") && report.contains("up to 16 characters"), "{report}");
        run(node, &["index", "create", "wide", "--schema", "large"]).unwrap();

        let added =
            Vec::from_iter((0..1000).map(|number| json!({ "name": format!("g{number}"), "type": "s" })));
        let answer = node.ask("POST", "/solr/wide/schema", &json!({ "add-field": added }).to_string());
        assert!(answer.status == 400 && answer.body.contains("changes at a time"), "{answer:?}");
    });
}
