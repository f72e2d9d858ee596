//! `ringwork search add`: sends the documents of a file in batches, and tells at which line of the file an error is.

use super::files::{Part, Syntax, open};
use super::{AddArguments, TableOptions, change, checked, warning_in};
use crate::solr::ASSUMED_SEPARATOR;
use awc::http::Method;
use ringwork_core::internal::reason::{at_line, line_of};
use ringwork_server::command::client::{CliError, percent_encode};
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};

/// A batch ends with the document that reaches one of these.
const BATCH_DOCUMENTS: usize = 1000;
const BATCH_BYTES: usize = 2 * 1024 * 1024;

/// Documents that are sent together.
struct Batch {
    body: Vec<u8>,
    /// For each document its first line in the body, and in the file.
    lines: Vec<(usize, usize)>,
    next_line: usize,
}

impl Batch {
    fn new(syntax: &Syntax) -> Self {
        Self { body: syntax.head.clone(), lines: Vec::new(), next_line: 1 + line_ends(&syntax.head) }
    }

    fn push(&mut self, part: Part) {
        self.lines.push((self.next_line, part.line));
        self.next_line += line_ends(&part.text) + 1;
        self.body.extend(part.text.into_iter().chain([b'\n']));
    }

    /// An error of the node, with the line of the file in place of that of the body.
    fn located(&self, error: &str) -> Option<String> {
        let (line, why) = line_of(error)?;
        let (in_body, in_file) = self.lines.iter().rfind(|(in_body, _)| *in_body <= line)?;
        Some(at_line(in_file + line - in_body, why))
    }
}

fn line_ends(bytes: &[u8]) -> usize {
    memchr::memchr_iter(b'\n', bytes).count()
}

pub(super) async fn run(
    AddArguments { index, file, node }: AddArguments,
    table: &TableOptions,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let (syntax, mut parts) = open(&file, table.skip_lines).map_err(CliError::Failed)?;
    if !parts.is_csv() && *table != TableOptions::default() {
        let why =
            "--skip-lines, --decimal-separator and --date-order are for CSV, and this file is JSON or XML";
        return Err(CliError::Usage(why.to_owned()));
    }

    let client = node.client()?;
    let path = format!("/solr/{}/update?wt=json{}", percent_encode(&index), table.parameters());
    let (mut sent, mut progress) = (0, Some(std::io::stderr()).filter(IsTerminal::is_terminal));
    let failed = |why: String, sent: usize| match sent {
        0 => CliError::Failed(why),
        _ => CliError::Failed(format!("{why}; the first {sent} documents are stored")),
    };

    let mut node_warning = None;
    let mut assumed_separators = BTreeSet::new();
    loop {
        let mut batch = Batch::new(&syntax);
        while batch.lines.len() < BATCH_DOCUMENTS && batch.body.len() < BATCH_BYTES {
            let Some(part) = parts.next_part().map_err(|why| failed(why, sent))? else { break };
            batch.push(part);
        }
        if batch.lines.is_empty() {
            break;
        }

        let (headers, body) = ([("content-type", syntax.kind)], [&batch.body[..], syntax.tail].concat());
        let answer = client.request_with(Method::POST, &path, &headers, Some(body.into())).await?;
        let answer = match checked(&client, answer) {
            Err(CliError::Failed(why)) => return Err(failed(batch.located(&why).unwrap_or(why), sent)),
            answer => answer?,
        };
        node_warning = node_warning.or(warning_in(&answer));
        sent += batch.lines.len();

        assumed_separators.extend(answer["responseHeader"][ASSUMED_SEPARATOR].as_str().map(str::to_owned));
        if assumed_separators.len() > 1 {
            let why = "some numbers have a decimal comma, and others such as 1.234 were taken for fractions, which is \
                       probably wrong. Add the file again with --decimal-separator comma or point";
            return Err(failed(why.to_owned(), sent));
        }
        // Progress is only a courtesy.
        let _ = progress.as_mut().map(|terminal| write!(terminal, "\r{sent} documents"));
    }

    let _ = progress.as_mut().filter(|_| sent > 0).map(|terminal| writeln!(terminal));
    let warning =
        syntax.warning.into_iter().chain(node_warning).reduce(|first, second| format!("{first}; {second}"));
    change(&node, &index, "[]".to_owned(), warning, output).await
}
