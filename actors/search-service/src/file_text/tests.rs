//! Tests of reading files.

mod office;

use super::*;
use std::io::{Cursor, Write};

const TYPES: (&str, &[u8]) = ("[Content_Types].xml", b"<t/>");

fn allowance() -> Allowance {
    Allowance::new(Clock::system(), Duration::from_secs(600))
}

fn read(bytes: &[u8]) -> Result<FileText, FileError> {
    FileText::of(bytes, "", &mut allowance())
}

fn zipped(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, bytes) in files {
        zip.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        zip.write_all(bytes).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

#[test]
fn encodings_give_the_same_text() {
    let files: [&[u8]; 5] = [
        "café\r\n".as_bytes(),
        b"caf\xe9",
        b"\xff\xfec\0a\0f\0\xe9\0",
        b"<?xml version='1.0' encoding='macintosh'?><a>caf\x8e</a>",
        b"<html><meta charset=macintosh>caf\x8e",
    ];
    for bytes in files {
        assert_eq!(read(bytes).unwrap().text, "café", "{bytes:?}");
    }
}

#[test]
fn a_guess_comes_with_a_warning() {
    let russian = "Съешь ещё этих мягких французских булок";
    let japanese = "これは日本語の文章です。検索できますか。";
    for (text, encoding) in [
        (russian, encoding_rs::WINDOWS_1251),
        (japanese, encoding_rs::SHIFT_JIS),
        (japanese, encoding_rs::ISO_2022_JP),
    ] {
        let file = read(&encoding.encode(text).0).unwrap();
        assert_eq!(file.text, text);
        assert!(file.warnings()[0].contains(encoding.name()));
    }

    let file = read(&[russian.as_bytes(), b"\xff"].concat()).unwrap();
    assert_eq!((file.text, file.doubts.len()), (format!("{russian}\u{fffd}"), 1));
    assert!(read(russian.as_bytes()).unwrap().warnings().is_empty());
    assert!(FileText::of(b"a", "text/plain; charset=cp850", &mut allowance()).is_err());
}

#[test]
fn cells_have_what_is_shown() {
    let styles = "<s><numFmt numFmtId='164' formatCode='[Red]0 \"days\"'/><numFmt numFmtId='165' formatCode='d.m.yy'/>
        <xf numFmtId='14'/><cellXfs><xf/><xf numFmtId='14'/><xf numFmtId='164'/><xf numFmtId='165'/></cellXfs></s>";
    let cells = "<r><c t='s'><v>1</v></c><c><f>A1</f><v>19.989999999999998</v></c><c s='1'><v>45352</v></c>
        <c s='2'><v>3</v></c><c s='3'><v>45352.5</v></c><c t='b'><v>1</v></c><c t='s'><v>0</v></c>
        <c t='inlineStr'><is><t>in</t><t>line</t></is></c><oddHeader>&amp;C</oddHeader></r>";
    let parts: [(&str, &[u8]); 7] = [
        TYPES,
        ("xl/workbook.xml", b"<workbook><sheet name='Stock' r:id='a'/></workbook>"),
        ("xl/_rels/workbook.xml.rels", b"<r><Relationship Id='a' Target='/xl/cells.xml'/></r>"),
        ("xl/styles.xml", styles.as_bytes()),
        ("xl/cells.xml", cells.as_bytes()),
        ("xl/comments1.xml", b"<c><author>Ann</author><comment><t>check</t></comment></c>"),
        ("xl/sharedStrings.xml", b"<s><si><t>a_x000D_b</t></si><si><t>price</t><rPh><t>x</t></rPh></si></s>"),
    ];

    let expected = "Stock|price|19.99|2024-03-01|3|2024-03-01 12:00:00|TRUE|a b|inline|check";
    assert_eq!(read(&zipped(&parts)).unwrap().text.replace('\n', "|"), expected);
    assert!(matches!(read(&zipped(&parts[..6])), Err(FileError::Unreadable(_))));
}

#[test]
fn slides_come_in_their_order() {
    let parts: [(&str, &[u8]); 5] = [
        TYPES,
        (
            "ppt/presentation.xml",
            b"<presentation><sldId id='1' r:id='b'/><sldId id='2' r:id='a'/><sldId id='1'/></presentation>",
        ),
        ("ppt/_rels/presentation.xml.rels", b"<r><R Id='a' Target='1.xml'/><R Id='b' Target='2.xml'/></r>"),
        ("ppt/1.xml", b"<s><a:t>last</a:t><a:tableStyleId>7</a:tableStyleId></s>"),
        ("ppt/2.xml", b"<s><a:t>first</a:t></s>"),
    ];
    assert_eq!(read(&zipped(&parts)).unwrap().text, "first\nlast");
    assert!(matches!(read(&zipped(&parts[..4])), Err(FileError::Unreadable(_))));
}

#[test]
fn html_has_only_what_is_shown() {
    let html = "<!DOCTYPE html><title>A &amp; B</title><meta name=Author content=Ann><style>p{}</style>
        <script>if (a<b) c()</script><p>w<b>or</b>d   two<p>three<!-- four --><br>five";
    let file = read(html.as_bytes()).unwrap();
    assert_eq!(file.text, "word two\nthree\nfive");
    assert_eq!((&*file.metadata["title"], &*file.metadata["author"]), ("A & B", "Ann"));
    assert_eq!(read(b"<html><title/><script src='a'/><p>word").unwrap().text, "word");
    assert!(read(b"<html><img src='a'>").unwrap().warnings()[0].contains("no text"));
}

#[test]
fn html_has_text_in_other_places() {
    let html = "<html><svg><title>logo</title></svg><p>hy&shy;ph<ins>en</ins><img alt=cat><input value=Ann>
        <input type=Hidden value=secret><noscript><p>plain</p></noscript><p><![CDATA[a & b]]><iframe srcdoc=x>";
    let file = read(html.as_bytes()).unwrap();
    assert_eq!(file.text.replace('\n', "|"), "logo|hyphen|cat|Ann|plain|a & b");
    assert!(file.warnings()[0].contains("srcdoc") && !file.metadata.contains_key("title"));
}

#[test]
fn each_doubt_has_its_warning() {
    let files = zipped(&[("a", b"caf\xe9"), ("b", b"\xef\xbb\xbf\xff"), ("c", b"\0"), ("d", b"\0")]);
    let warnings = read(&files).unwrap().warnings();
    assert!(warnings.len() == 3 && warnings[0].ends_with(r#""c", "d""#), "{warnings:?}");
}

#[test]
fn office_files_have_whole_words() {
    let letter = zipped(&[
        TYPES,
        (
            "word/document.xml",
            b"<document><w:p><w:t>wo</w:t><w:delText>x</w:delText><w:t>rd</w:t></w:p>
            <w:p><w:t>R&amp;D</w:t></w:p></document>",
        ),
        ("word/styles.xml", b"<s>unseen</s>"),
        ("docProps/core.xml", b"<c><dc:creator>Ann</dc:creator></c>"),
    ]);
    let file = read(&letter).unwrap();
    assert_eq!((&*file.text, &*file.metadata["author"]), ("word\nR&D", "Ann"));

    let file = read(&zipped(&[("a.docx", &letter), ("b.png", b"\x89PNG\0")])).unwrap();
    assert_eq!((&*file.text, file.skipped), ("a.docx\nword\nR&D\nb.png", ["b.png".to_owned()].into()));
    assert!(!file.metadata.contains_key("author"));
}

#[test]
fn other_files_are_unreadable() {
    let files: [&[u8]; 9] = [
        b"",
        b"\xd0\xcf\x11\xe0\0\0",
        b"{\\rtf1 a}",
        b"From: a\r\nMIME-Version: 1.0\r\n\r\nYQ==",
        b"PK\x03\x04",
        b"<?xml version='1.0'?><a></b>",
        b"<?xml version='1.0'?><a>cut",
        b"<?xml version='1.0'?><!DOCTYPE a [<!ENTITY b 'c'>]><a>&b;</a>",
        &zipped(&[TYPES]),
    ];
    for bytes in files {
        assert!(matches!(read(bytes), Err(FileError::Unreadable(_))), "{bytes:?}");
    }
}

#[test]
fn no_changed_byte_causes_a_panic() {
    let html = b"<html><meta charset=utf-8><title>a</title><p>b &amp; c";
    let xml = b"<?xml version='1.0'?><document t='s'><![CDATA[b]]>&#99;</document>";
    let files = [html.to_vec(), xml.to_vec(), zipped(&[TYPES, ("word/document.xml", xml)])];

    let mut unreadable = 0;
    for (file, byte) in files.iter().flat_map(|file| [0, b'<', 0xff].map(|byte| (file, byte))) {
        let changed = (0..file.len()).map(|at| [&file[..at], &[byte], &file[at + 1..]].concat());
        unreadable += changed.filter(|bytes| read(bytes).is_err()).count();
    }
    assert!(unreadable > 100, "{unreadable}");
}

#[test]
fn limits_refuse_a_file() {
    assert_eq!(read(&vec![b'a'; DOCUMENT_BYTES_MAX + 1]).unwrap_err(), too_much_text());

    let archive = zipped(&[("a", &[0; 600]), ("b", &[0; 600])]);
    let error = |mut allowance| FileText::of(&archive, "", &mut allowance).unwrap_err();
    let unpacked = error(Allowance { unpacked_bytes: 1000, ..allowance() });
    assert!(matches!(unpacked, FileError::Refused(why) if why.contains("unpacks")));

    let nested = format!("<?xml version='1.0'?>{}", "<a>".repeat(1001));
    assert!(matches!(read(nested.as_bytes()), Err(FileError::Refused(why)) if why.contains("nested")));
}

#[test]
fn reading_ends_at_the_timeout() {
    for bytes in [&zipped(&[("a", b"a")])[..], b"<p>a", b"<?xml version='1.0'?><a/>"] {
        let mut allowance = Allowance::new(Clock::system(), Duration::ZERO);
        assert_eq!(FileText::of(bytes, "", &mut allowance).unwrap_err(), too_slow());
    }
}

#[test]
fn a_pdf_is_read_if_poppler_is_installed() {
    let pdf = "%PDF-1.4
        1 0 obj <</Type /Catalog /Pages 2 0 R>> endobj
        2 0 obj <</Type /Pages /Kids [3 0 R] /Count 1>> endobj
        3 0 obj <</Type /Page /Parent 2 0 R /MediaBox [0 0 200 200] /Contents 4 0 R /Resources
            <</Font <</F <</Type /Font /Subtype /Type1 /BaseFont /Helvetica>> >> >> >> endobj
        4 0 obj <</Length 39>> stream
        BT /F 12 Tf 20 20 Td (Do not <b>) Tj ET
        endstream endobj
        5 0 obj <</Title (Guide)>> endobj
        trailer <</Root 1 0 R /Info 5 0 R>>";
    let pdf = pdf.lines().map(str::trim).collect::<Vec<_>>().join("\n");

    if std::process::Command::new("pdftotext").arg("-v").output().is_err() {
        ringwork_test_support::skip("pdftotext is not installed");
        return assert!(
            matches!(read(pdf.as_bytes()), Err(FileError::Refused(why)) if why.contains("poppler"))
        );
    }
    let file = read(pdf.as_bytes()).unwrap();
    assert_eq!((&*file.text, &*file.metadata["title"]), ("Do not <b>", "Guide"));
    assert!(read(pdf.replace("Tj", "Tj Xy").as_bytes()).unwrap().warnings().concat().contains("errors"));
    assert!(matches!(read(b"%PDF-1.4 nothing"), Err(FileError::Unreadable(_))));

    assert!(!file.warnings().concat().contains("not read"));
    for (entry, expected) in
        [("/Contents (note) /Title", "comments"), ("/Outlines 9 0 R /Title", "bookmarks")]
    {
        assert!(
            read(pdf.replace("/Title", entry).as_bytes()).unwrap().warnings().concat().contains(expected)
        );
    }

    for late in [format!("\u{feff}{pdf}"), format!("Notice: undefined index\n{pdf}\n%%EOF\n")] {
        assert_eq!(read(late.as_bytes()).unwrap().text, "Do not <b>");
    }
    assert_eq!(read(b"From %PDF-1.4 to %%EOF").unwrap().metadata["content_type"], "text/plain");

    let more =
        "6 0 obj <</Type /Page /Parent 2 0 R>> endobj\n7 0 obj <</Type /EmbeddedFile>> endobj\ntrailer";
    let scanned = pdf.replace("R] /Count 1", "R 6 0 R] /Count 2").replace("trailer", more);
    let warnings = read(scanned.as_bytes()).unwrap().warnings().concat();
    for word in ["pages", "attached"] {
        assert!(warnings.contains(word) && !file.warnings().concat().contains(word), "{warnings}");
    }
}
