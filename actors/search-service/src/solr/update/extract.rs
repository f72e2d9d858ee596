//! `update/extract`: makes a document of a file. The file is the body, or the part of a form that has a file name.

use crate::SearchNode;
use crate::file_text::{Allowance, FileError, FileText};
use crate::solr::output::{Entries, Output};
use crate::solr::{Parameters, bad};
use actix_web::HttpRequest;
use bytes::Bytes;
use futures_util::stream;
use quick_xml::escape::escape;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::{Problem, input};
use ringwork_search::document::{Fields, append};
use ringwork_search::schema::Schema;
use ringwork_search::value::shown;
use std::convert::Infallible;
use std::time::Duration;

const CONTENT: &str = "content";
const SIZE: &str = "stream_size";

/// A file as it was sent.
pub(super) struct Upload {
    bytes: Bytes,
    content_type: String,
    /// The name of the form's part, and that of the file.
    names: Option<(String, String)>,
}

impl Upload {
    /// Finds the file in a body. The other parts of a form are parameters.
    pub(super) async fn of(
        request: &HttpRequest,
        bytes: Bytes,
        parameters: &mut Parameters,
    ) -> Result<Self, Problem> {
        // Without the header, a compressed body is a file of an unsupported type.
        if request.headers().contains_key("content-encoding") {
            input::uncompressed(request, &bytes)?;
        }

        let no_file = || bad("send one file: as the body, or as the part of a form that has a file name");
        let content_type = input::header(request, "content-type")?.unwrap_or_default().to_owned();
        if !content_type.to_ascii_lowercase().starts_with("multipart/") {
            return (!bytes.is_empty())
                .then_some(Self { bytes, content_type, names: None })
                .ok_or_else(no_file);
        }

        let damaged =
            |error: multer::Error| Problem::bad_request("bad-body", format!("the form is damaged: {error}"));
        let boundary = multer::parse_boundary(&content_type).map_err(damaged)?;
        let mut form = multer::Multipart::new(stream::iter([Ok::<_, Infallible>(bytes)]), boundary);
        let mut file = None;
        while let Some(part) = form.next_field().await.map_err(damaged)? {
            let name = part.name().unwrap_or_default().to_owned();
            let Some(file_name) = part.file_name().map(str::to_owned) else {
                parameters.push(name, part.text().await.map_err(damaged)?)?;
                continue;
            };
            let content_type = part.content_type().map(ToString::to_string).unwrap_or_default();
            let bytes = part.bytes().await.map_err(damaged)?;
            if file.replace(Self { bytes, content_type, names: Some((name, file_name)) }).is_some() {
                return Err(no_file());
            }
        }
        file.ok_or_else(no_file)
    }

    /// Reads the file on a thread of its own. On the pool, a slow file would delay searches.
    pub(super) async fn read(
        self,
        node: &SearchNode,
        parameters: &Parameters,
        within: Duration,
    ) -> Result<Extracted, Problem> {
        let Self { bytes, content_type, names } = self;
        let (size, announced) =
            (bytes.len(), parameters.get("stream.type").unwrap_or(&content_type).to_lowercase());
        let mut allowance = Allowance::new(node.core().clock.clone(), within);
        let turn = tokio::time::timeout(within, node.file_readers.clone().acquire_owned()).await;
        let turn = turn.ok().and_then(Result::ok).ok_or_else(|| Problem::refused(&Refusal::Overloaded))?;

        // The turn stays with the thread, which goes on if the client leaves.
        let read =
            tokio::task::spawn_blocking(move || (FileText::of(&bytes, &announced, &mut allowance), turn));
        let (read, _) = read.await.map_err(|_| Problem::failed("reading the file has failed"))?;

        let (mut file, warnings) = match read {
            Ok(file) => {
                let warnings = file.warnings();
                (file, warnings)
            }
            Err(FileError::Unreadable(why)) if parameters.flag("ignoreTikaException") => {
                (FileText::default(), vec![format!("the file is without its text: {why}")])
            }
            Err(FileError::Unavailable(why)) => return Err(Problem::file_not_read(&why)),
            Err(FileError::Unreadable(why) | FileError::Refused(why)) => {
                return Err(Problem::bad_request("bad-document", format!("the file cannot be read: {why}")));
            }
        };

        let (part_name, file_name) = names.unzip();
        file.metadata.insert(SIZE, size.to_string());
        file.metadata.extend(file_name.map(|name| ("stream_source_info", name)));
        file.metadata.extend(parameters.get("resource.name").map(|name| ("resourcename", name.to_owned())));
        Ok(Extracted { file, part_name: part_name.unwrap_or_default(), warnings })
    }
}

/// What was found in a file.
pub(super) struct Extracted {
    file: FileText,
    part_name: String,
    pub(super) warnings: Vec<String>,
}

impl Extracted {
    /// The answer to `extractOnly=true`.
    pub(super) fn shown(self, parameters: &Parameters) -> Result<Entries, Problem> {
        let text = match parameters.get("extractFormat").unwrap_or("xml") {
            "text" => self.file.text,
            "xml" => {
                let paragraph =
                    |line: &str| format!("<p>{}</p>\n", escape(line.replace(char::is_control, " ")));
                let body: String = self.file.text.lines().map(paragraph).collect();
                format!("<html xmlns=\"http://www.w3.org/1999/xhtml\">\n<body>\n{body}</body>\n</html>\n")
            }
            other => return Err(bad(format!("extractFormat={:?} is neither text nor xml", shown(other)))),
        };
        let pair =
            |(name, value): (&str, _)| (Some(name.to_owned()), Output::List(vec![Output::Text(value)]));
        let metadata = Output::Pairs(self.file.metadata.into_iter().map(pair).collect());
        Ok(vec![
            (self.part_name.clone(), Output::Text(text)),
            (format!("{}_metadata", self.part_name), metadata),
        ])
    }

    /// The document as the JSON body of an update, and the fields that have text of the file.
    pub(super) fn document(
        self,
        parameters: &Parameters,
        schema: &Schema,
    ) -> Result<(Bytes, Vec<String>), Problem> {
        let lowers_names = parameters.flag("lowernames");
        let field_of = |name: &str| {
            let lower = || name.to_lowercase().replace(|letter: char| !letter.is_alphanumeric(), "_");
            let name = if lowers_names { lower() } else { name.to_owned() };
            let name = parameters.get(&format!("fmap.{name}")).map_or(name, str::to_owned);
            match (schema.field(&name), parameters.get("uprefix"), parameters.get("defaultField")) {
                (None, Some(prefix), _) => format!("{prefix}{name}"),
                (None, None, Some(default)) => default.to_owned(),
                _ => name,
            }
        };

        let mut fields = Fields::new();
        let literals =
            || parameters.0.iter().filter_map(|(name, value)| Some((name.strip_prefix("literal.")?, value)));
        literals().for_each(|(name, value)| append(&mut fields, field_of(name), value.as_str().into()));
        let overrides = parameters.flag_or("literalsOverride", true);
        let is_given = |field: &str| overrides && literals().any(|(name, _)| field_of(name) == field);

        let mut text_fields = Vec::new();
        for (name, value) in self.file.metadata.into_iter().chain([(CONTENT, self.file.text)]) {
            // Nobody has asked for the metadata, so a schema need not have fields for it.
            let field = field_of(name);
            let is_wanted = name == CONTENT || schema.field(&field).is_some() || schema.guesses_fields();
            if is_wanted && !value.is_empty() && !is_given(&field) {
                text_fields.extend((name != SIZE).then(|| field.clone()));
                append(&mut fields, field, value.into());
            }
        }

        if !fields.contains_key(&schema.unique_key) && !schema.guesses_fields() {
            return Err(bad(format!("the file needs an id: add literal.{}=ID", schema.unique_key)));
        }
        Ok((serde_json::json!([fields]).to_string().into(), text_fields))
    }
}
