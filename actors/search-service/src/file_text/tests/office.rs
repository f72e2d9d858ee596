//! Tests of where office files and books can have text.

use super::*;

const OPEN_XML: (&str, &str) = ("[Content_Types].xml", "<Types/>");
const OPEN_DOCUMENT: (&str, &str) = ("mimetype", "application/vnd.oasis.opendocument.text");
const BOOK: (&str, &str) = ("mimetype", "application/epub+zip");

/// Reads an archive. The lines of its text are separated by `|`.
fn read_parts(parts: &[(&str, &str)]) -> Result<FileText, FileError> {
    let parts: Vec<_> = parts.iter().map(|(name, text)| (*name, text.as_bytes())).collect();
    read(&zipped(&parts)).map(|file| FileText { text: file.text.replace('\n', "|"), ..file })
}

/// The type of each is also its id.
fn relationships(targets: &[(&str, &str)]) -> String {
    let one = |(kind, target): &(&str, &str)| format!("<R Id='{kind}' Type='a/{kind}' Target='{target}'/>");
    format!("<Relationships>{}</Relationships>", targets.iter().map(one).collect::<String>())
}

#[test]
fn word_has_text_outside_of_runs() {
    let list = "<ddList><result w:val='1'/><listEntry w:val='a'/><listEntry w:val='b'/><listEntry w:val='c'/></ddList>";
    for (body, text, warnings) in [
        ("<t>10</t><noBreakHyphen/><t>12</t>", "10-12", 0),
        ("<t>wo</t><softHyphen/><del><tab/></del><t>rd</t>", "word", 0),
        ("<t>5</t><sym w:char='00B5'/><t>m</t>", "5µm", 0),
        ("<t>5</t><sym w:char='F06D'/><t>m</t>", "5\u{fffd}m", 1),
        ("<m:num><t>1</t></m:num><m:den><t>2</t></m:den>", "1|2", 0),
        ("<v:textpath string='DRAFT'/><docPr descr='cat'/><cNvPr descr='cat'/>", "DRAFT|cat", 0),
        ("<t>word</t><footnoteReference/><t>a</t>", "word|a", 0),
        ("<t>a</t><r><vanish/><t>hidden</t></r><t>b</t>", "a|hidden|b", 0),
        (list, "b", 0),
    ] {
        let file =
            read_parts(&[OPEN_XML, ("word/document.xml", &format!("<document>{body}</document>"))]).unwrap();
        assert_eq!((&*file.text, file.warnings().len()), (text, warnings));
    }
}

#[test]
fn parts_can_have_any_name() {
    let file = read_parts(&[
        OPEN_XML,
        (
            "_rels/.rels",
            &relationships(&[("officeDocument", "/A/Main.xml"), ("core-properties", "m.psmdcp")]),
        ),
        ("a\\main.xml", "<document><t>body</t></document>"),
        ("a/_rels/main.xml.rels", &relationships(&[("header", "../b/the%20top"), ("footer", "main.xml")])),
        ("b/the top", "<hdr><t>top</t></hdr>"),
        ("m.psmdcp", "<c><dc:title>Report</dc:title></c>"),
    ])
    .unwrap();
    assert_eq!((&*file.text, &*file.metadata["title"]), ("body|top", "Report"));
}

#[test]
fn inserted_files_are_read_or_named() {
    let inserted = [("aFChunk", "a.htm"), ("aFChunk", "b.rtf"), ("subDocument", "c.docx"), ("chart", "d")];
    let file = read_parts(&[
        OPEN_XML,
        ("word/document.xml", "<document><t>report</t></document>"),
        ("word/_rels/document.xml.rels", &relationships(&inserted)),
        ("word/a.htm", "the <b>findings</b><title>Piece</title>"),
        ("word/b.rtf", "{\\rtf1 more}"),
        ("word/d", "<chart><pt>7</pt></chart>"),
        ("word/_rels/d.rels", &relationships(&[("package", "values.xlsx")])),
    ])
    .unwrap();

    assert_eq!((&*file.text, file.metadata.get("title")), ("report|7|the findings", None));
    assert_eq!(Vec::from_iter(file.skipped), ["c.docx", "word/b.rtf"]);
}

#[test]
fn labels_and_controls_give_warnings() {
    for (kind, label, warnings) in
        [("numbering", "o", 0), ("numbering", "Article %1", 1), ("control", "", 1), ("rdRichValue", "", 1)]
    {
        let file = read_parts(&[
            OPEN_XML,
            ("word/document.xml", "<document><t>a</t></document>"),
            ("word/_rels/document.xml.rels", &relationships(&[(kind, "part")])),
            ("word/part", &format!("<n><lvlText w:val='{label}'/></n>")),
        ]);
        assert_eq!(file.unwrap().warnings().len(), warnings, "{kind}");
    }

    let styles = "<d><automatic-styles><list-level-style-number num-prefix='Article '/>\
                  <chart-properties regression-name='Trend'/></automatic-styles></d>";
    let file = read_parts(&[OPEN_DOCUMENT, ("content.xml", styles)]).unwrap();
    assert_eq!((&*file.text, file.warnings().len()), ("Trend", 1));
}

#[test]
fn slides_show_their_layout() {
    let file = read_parts(&[
        OPEN_XML,
        ("ppt/presentation.xml", "<presentation><sldId r:id='slide'/></presentation>"),
        ("ppt/_rels/presentation.xml.rels", &relationships(&[("slide", "a"), ("slideMaster", "c")])),
        ("ppt/a", "<sld><sp><ph/><t>Sales</t></sp></sld>"),
        ("ppt/_rels/a.rels", &relationships(&[("slideLayout", "b")])),
        ("ppt/b", "<sldLayout><sp><ph/><t>Click here</t></sp><sp><t>Internal</t></sp></sldLayout>"),
        ("ppt/c", "<sldMaster><t>unused</t></sldMaster>"),
    ]);
    assert_eq!(file.unwrap().text, "Sales|Internal");
}

#[test]
fn sheets_have_headers_and_formulas() {
    for (sheet, text, warnings) in [
        (r#"<oddFooter><![CDATA[&L&"Arial"&12R&&D&R&KFF0000pa&Bge&P]]></oddFooter>"#, "S|R&D page", 0),
        ("<dataValidation prompt='in kg'/>", "S|in kg", 0),
        ("<c t='str'><f>A1</f><v/></c><c><f>A1</f><v>2</v></c><c/>", "S|2", 0),
        ("<c><f>A1</f><v/></c>", "S", 1),
    ] {
        let file = read_parts(&[
            OPEN_XML,
            ("xl/workbook.xml", "<workbook><sheet name='S' r:id='worksheet'/></workbook>"),
            ("xl/_rels/workbook.xml.rels", &relationships(&[("worksheet", "a")])),
            ("xl/a", &format!("<worksheet>{sheet}</worksheet>")),
        ])
        .unwrap();
        assert_eq!((&*file.text, file.warnings().len()), (text, warnings));
    }
}

#[test]
fn open_document_has_headers_and_objects() {
    let body = "<fonts><font-face/></fonts>
        <automatic-styles><n:text>EUR</n:text></automatic-styles><body><text><p>w<span>or</span>d<frame>\
        <title>a</title><desc>cat</desc><binary-data>QUJD</binary-data></frame></p>\
        <object x:href='./Object 1'/><object-ole x:href='./Object 2'/></text></body>";
    let styles = "<master-styles><master-page><header><p>top <page-number>1</page-number></p></header>
        <footer s:display='false'><p>off</p></footer></master-page></master-styles>";
    let metadata = "<meta><keyword>red</keyword><keyword>blue</keyword></meta>";

    let file = read_parts(&[
        OPEN_DOCUMENT,
        ("content.xml", &format!("<d>{body}</d>")),
        ("styles.xml", &format!("<d>{styles}</d>")),
        ("meta.xml", &format!("<d>{metadata}</d>")),
        ("Object 1/content.xml", "<math><mfrac><mn>1</mn><mn>2</mn></mfrac></math>"),
        ("Object 2", "\0"),
    ])
    .unwrap();
    assert_eq!((&*file.text, &*file.metadata["keywords"]), ("word|a|cat|top|1|2", "red, blue"));
    assert_eq!(Vec::from_iter(file.skipped), ["./Object 2"]);

    let flat =
        format!("<?xml version='1.0'?><office:document a=''>{metadata}{styles}{body}</office:document>");
    let file = read(flat.as_bytes()).unwrap();
    assert_eq!((&*file.text, file.metadata.get("title")), ("word\na\ncat\ntop", None));
}

#[test]
fn flat_files_have_deleted_text_and_pictures_inline() {
    let picture = "A".repeat(DOCUMENT_BYTES_MAX + 1);
    let flat = format!(
        "<?xml version='1.0'?><office:document a=''><body><text><tracked-changes>
        <changed-region t:id='1'><deletion><p>old</p></deletion></changed-region></tracked-changes>
        <p><change-start t:change-id='1'/>old<change-end t:change-id='1'/><change-start t:change-id='2'/>new</p>
        <binary-data>{picture}</binary-data></text></body></office:document>"
    );
    assert_eq!(read(flat.as_bytes()).unwrap().text, "new");
}

#[test]
fn open_document_has_cells_without_text() {
    let content = "<d><automatic-styles><style s:master-page-name='a'/></automatic-styles><body><spreadsheet>
        <table t:name='Stock'><table-cell o:value='0.5'><p>50%</p></table-cell><table-cell o:value='7'/>
        <table-cell t:formula='=A1'/></table></spreadsheet></body></d>";
    let styles = "<d><master-styles><master-page s:name='a'><p>used</p></master-page>
        <master-page s:name='b'><p>unused</p></master-page></master-styles></d>";

    let file = read_parts(&[OPEN_DOCUMENT, ("content.xml", content), ("styles.xml", styles)]).unwrap();
    assert_eq!((&*file.text, file.warnings()), ("Stock|50%|7|used", vec![NO_RESULTS.to_owned()]));
}

#[test]
fn chapters_come_in_their_order() {
    let package =
        "<package><item id='a' href='end.html'/><item id='b' href='../start.xml'/><item id='c' href='lost'/>
        <itemref idref='b'/><itemref idref='a'/><itemref idref='c'/></package>";
    let file = read_parts(&[
        BOOK,
        ("META-INF/container.xml", "<c><rootfile full-path='b/package'/></c>"),
        ("b/package", package),
        ("b/contents.html", "contents"),
        ("b/end.html", "last"),
        ("start.xml", "<p>first</p>"),
    ])
    .unwrap();
    assert_eq!((&*file.text, Vec::from_iter(file.skipped)), ("first|last|contents", vec!["lost".to_owned()]));
}

#[test]
fn too_many_links_refuse_a_file() {
    let relationships = "<R Target=''/>".repeat(open_xml::RELATIONSHIPS_MAX + 1);
    let objects: String =
        (0..=archive::FILES_MAX).map(|name| format!("<object id='' href='{name}'/>")).collect();
    for parts in [
        [OPEN_XML, ("_rels/.rels", &relationships)],
        [OPEN_DOCUMENT, ("content.xml", &objects)],
        [BOOK, ("a.opf", &objects)],
        [BOOK, (&"a".repeat(archive::NAME_BYTES_MAX + 1), "")],
    ] {
        assert!(matches!(read_parts(&parts), Err(FileError::Refused(why)) if why.contains("more than")));
    }
}
