//! `ringwork search`: finds documents, adds and deletes them, manages indexes and schemas. It speaks the routes that
//! the clients of Solr and Riak speak.

mod add;
pub(crate) mod files;
mod schema_put;
mod table_options;

pub(crate) use table_options::CommandLine;

use awc::http::Method;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{
    Answer, CliError, NodeArguments, NodeClient, json_line, percent_encode, printable, query_string,
    write_line,
};
use ringwork_server::command::table::{Align, Table, bytes};
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;
use table_options::TableOptions;

/// How long creating an index can take, with some time for the answer.
const CREATE_WITHIN: Duration = Duration::from_secs(50);

const QUERY_HELP: &str = "\
Queries are those of Lucene and Solr: words, \"phrases\", field:value, + and -, AND, OR, NOT, price:[10 TO 20],
ru*, rust~1. One document a line, the best first.

Examples:
  ringwork search query books 'title:rust AND price:[* TO 20]'
  ringwork search query books '*:*' --sort 'price desc' --rows 3 --json | jq .docs";

const ADD_HELP: &str = "\
The file has a JSON object for each document, in a list or one a line. Or it is CSV with the names of the
fields in its first line, or XML as Solr takes it. It can have any size. Each document has an id; one with the
same id is replaced.

Examples:
  ringwork search add books books.csv
  ringwork search add books prices.csv --skip-lines 2 --decimal-separator comma --date-order dmy
  echo '{\"id\": \"1\", \"title\": \"Actors in Rust\"}' | ringwork search add books -";

/// Arguments of `ringwork search`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  ringwork search index create books && ringwork search query books 'rust'"
)]
pub struct SearchArguments {
    /// What to do.
    #[command(subcommand)]
    pub command: SearchCommand,
}

/// The verbs.
#[derive(Debug, clap::Subcommand)]
pub enum SearchCommand {
    /// Find documents.
    Query(QueryArguments),
    /// Add documents to an index, or replace them.
    Add(AddArguments),
    /// Delete documents by their ids, or those that match a query.
    Delete(DeleteArguments),
    /// Create, list and delete indexes.
    #[command(subcommand)]
    Index(IndexCommand),
    /// Show, store and delete schemas.
    #[command(subcommand)]
    Schema(SchemaCommand),
    /// Show the indexing progress of each node.
    #[command(after_help = "Example:\n  ringwork search status")]
    Status(NodeArguments),
}

/// Arguments of `ringwork search query`.
#[derive(Debug, clap::Args)]
#[command(after_help = QUERY_HELP)]
pub struct QueryArguments {
    /// The index.
    pub index: String,
    /// The query.
    #[arg(allow_hyphen_values = true)]
    pub query: String,
    /// How many documents to show.
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub rows: u32,
    /// The order, such as 'price desc, id asc'; the best first if it is left out.
    #[arg(long, value_name = "FIELD DIRECTION")]
    pub sort: Option<String>,
    /// The fields to show, separated by commas; all if it is left out.
    #[arg(long, value_name = "FIELDS")]
    pub fields: Option<String>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork search add`.
#[derive(Debug, clap::Args)]
#[command(after_help = ADD_HELP)]
pub struct AddArguments {
    /// The index.
    pub index: String,
    /// A file with documents; - is the standard input.
    pub file: PathBuf,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork search delete`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  ringwork search delete books 1 2\n  ringwork search delete books --query 'price:0'"
)]
pub struct DeleteArguments {
    /// The index.
    pub index: String,
    /// Ids of documents.
    #[arg(required_unless_present = "query", allow_negative_numbers = true)]
    pub ids: Vec<String>,
    /// Delete all documents that match.
    #[arg(long, value_name = "QUERY", conflicts_with = "ids")]
    pub query: Option<String>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// What can be done with indexes.
#[derive(Debug, clap::Subcommand)]
pub enum IndexCommand {
    /// Create an index, or give it another schema. Waits until all nodes have it.
    #[command(after_help = "Example:\n  ringwork search index create books --schema library")]
    Create {
        /// The index.
        index: String,
        /// The name of its schema; the default schema if it is left out.
        #[arg(long)]
        schema: Option<String>,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// List the indexes.
    #[command(after_help = "Example:\n  ringwork search index list")]
    List(NodeArguments),
    /// Delete an index with all of its documents.
    #[command(after_help = "Example:\n  ringwork search index delete books")]
    Delete {
        /// The index.
        index: String,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
}

/// What can be done with schemas.
#[derive(Debug, clap::Subcommand)]
pub enum SchemaCommand {
    /// Print a schema.
    #[command(after_help = "Example:\n  ringwork search schema get _yz_default > library.xml")]
    Get {
        /// The schema.
        name: String,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Store a schema, with the files that it includes and the word lists in its directory.
    #[command(after_help = "Example:\n  ringwork search schema put library library.xml")]
    Put {
        /// The schema.
        name: String,
        /// A file as Solr's schema.xml; - is the standard input.
        file: PathBuf,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Delete a schema that no index uses.
    #[command(after_help = "Example:\n  ringwork search schema delete library")]
    Delete {
        /// The schema.
        name: String,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
}

/// The answer, or what Solr's interface says is wrong.
fn checked(client: &NodeClient, answer: Answer) -> Result<Value, CliError> {
    let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    match body["error"]["msg"].as_str() {
        Some(why) => Err(CliError::Failed(why.to_owned())),
        None if answer.is_success() => Ok(body),
        None => Err(client.refusal(&answer)),
    }
}

fn warning_in(answer: &Value) -> Option<String> {
    answer["responseHeader"]["warning"].as_str().map(str::to_owned)
}

/// Runs a verb.
pub async fn run(arguments: SearchArguments, output: &mut dyn Write) -> Result<(), CliError> {
    run_line(CommandLine { arguments, table: TableOptions::default() }, output).await
}

pub(crate) async fn run_line(line: CommandLine, output: &mut dyn Write) -> Result<(), CliError> {
    match line.arguments.command {
        SearchCommand::Query(arguments) => query(arguments, output).await,
        SearchCommand::Add(arguments) => add::run(arguments, &line.table, output).await,
        SearchCommand::Delete(DeleteArguments { index, ids, query, node }) => {
            let command = query
                .map_or_else(|| json!({ "delete": ids }), |query| json!({ "delete": { "query": query } }));
            change(&node, &index, command.to_string(), None, output).await
        }
        SearchCommand::Index(command) => indexes(command, output).await,
        SearchCommand::Schema(command) => schemas(command, output).await,
        SearchCommand::Status(node) => status(node, output).await,
    }
}

async fn query(arguments: QueryArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let QueryArguments { index, query, rows, sort, fields, node } = arguments;
    let given = [("q", Some(query)), ("rows", Some(rows.to_string())), ("sort", sort), ("fl", fields)];
    let given: Vec<(&str, String)> =
        given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    let client = node.client()?;
    let path = format!("/solr/{}/select{}", percent_encode(&index), query_string(&given));
    let found = checked(&client, client.request(Method::GET, &path, &[], None).await?)?;
    let response = &found["response"];
    if node.json {
        return write_line(output, &json_line(response));
    }
    for document in response["docs"].as_array().into_iter().flatten() {
        write_line(output, &json_line(document))?;
    }
    let shown = response["docs"].as_array().map_or(0, Vec::len);
    write_line(output, &format!("{shown} of {} documents", response["numFound"]))
}

async fn change(
    node: &NodeArguments,
    index: &str,
    body: String,
    earlier_warning: Option<String>,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let client = node.client()?;
    let path = format!("/solr/{}/update?commit=true", percent_encode(index));
    let headers = [("content-type", "application/json")];
    let answer =
        checked(&client, client.request_with(Method::POST, &path, &headers, Some(body.into())).await?)?;
    let warnings = earlier_warning.into_iter().chain(warning_in(&answer));
    match (warnings.reduce(|first, second| format!("{first}; {second}")).as_deref(), node.json) {
        (Some(warning), true) => write_line(output, &json_line(&json!({ "done": true, "warning": warning }))),
        (Some(warning), false) => write_line(output, &format!("warning: {}", printable(warning))),
        (None, true) => write_line(output, &json_line(&json!({ "done": true }))),
        (None, false) => Ok(()),
    }
}

async fn indexes(command: IndexCommand, output: &mut dyn Write) -> Result<(), CliError> {
    let path = |name: &str| format!("/search/index/{}", percent_encode(name));
    match command {
        IndexCommand::Create { index, schema, node } => {
            let body = schema.map_or_else(|| json!({}), |schema| json!({ "schema": schema }));
            let client = node.client()?.with_answer_timeout(CREATE_WITHIN);
            let answer = client.request(Method::PUT, &path(&index), &[], Some(&body)).await?;
            if !answer.is_success() {
                return Err(client.refusal(&answer));
            }
            let is_ready = answer.status != 202;
            if node.json {
                return write_line(output, &json_line(&json!({ "index": index, "ready": is_ready })));
            }
            let rest = if is_ready {
                String::new()
            } else {
                format!("; some nodes still prepare it: '{PROGRAM} search status'")
            };
            write_line(output, &format!("index {} is created{rest}", printable(&index)))
        }
        IndexCommand::List(node) => {
            let all = node.client()?.get("/search/index").await?;
            if node.json {
                return write_line(output, &json_line(&all));
            }
            let mut table = Table::new(&[("INDEX", Align::Left), ("SCHEMA", Align::Left)]);
            let text = |index: &Value, name: &str| index[name].as_str().unwrap_or_default().to_owned();
            all.as_array()
                .into_iter()
                .flatten()
                .for_each(|of| table.row([text(of, "name"), text(of, "schema")]));
            table.write(output)
        }
        IndexCommand::Delete { index, node } => {
            node.client()?.ask(Method::DELETE, &path(&index), &[], None).await.map(drop)
        }
    }
}

async fn schemas(command: SchemaCommand, output: &mut dyn Write) -> Result<(), CliError> {
    let path = |name: &str| format!("/search/schema/{}", percent_encode(name));
    match command {
        SchemaCommand::Get { name, node } => {
            let client = node.client()?;
            let answer = client.request(Method::GET, &path(&name), &[], None).await?;
            if !answer.is_success() {
                return Err(client.refusal(&answer));
            }
            output.write_all(&answer.body).map_err(CliError::writing)
        }
        SchemaCommand::Put { name, file, node } => schema_put::run(&name, &file, &node, output).await,
        SchemaCommand::Delete { name, node } => {
            node.client()?.ask(Method::DELETE, &path(&name), &[], None).await.map(drop)
        }
    }
}

async fn status(node: NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let all = node.client()?.get("/search/status").await?;
    if node.json {
        return write_line(output, &json_line(&all));
    }
    let columns = ["NODE", "INDEX", "OF", "DOCUMENTS", "SIZE", "READY"];
    let aligned = [Align::Left, Align::Left, Align::Left, Align::Right, Align::Right, Align::Right];
    let columns: Vec<(&str, Align)> = columns.into_iter().zip(aligned).collect();
    let mut table = Table::new(&columns);
    for of_node in all["nodes"].as_array().into_iter().flatten() {
        let name = of_node["node"].as_str().unwrap_or_default();
        if let Some(why) = of_node["error"].as_str() {
            write_line(output, &printable(why))?;
        }
        for index in of_node["indexes"].as_array().into_iter().flatten() {
            let ready = format!("{} of {}", index["partitions_ready"], index["partitions"]);
            table.row([
                name.to_owned(),
                index["name"].as_str().unwrap_or_default().to_owned(),
                index["of"].as_str().unwrap_or_default().to_owned(),
                index["documents"].to_string(),
                bytes(index["bytes"].as_u64().unwrap_or_default()),
                ready,
            ]);
        }
    }
    table.write(output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use ringwork_test_support::fake_node::FakeNode;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        search: SearchArguments,
    }

    #[actix_rt::test]
    async fn a_change_shows_the_warning_of_its_commit() {
        let node = FakeNode::start().await;
        let answer = json!({ "responseHeader": { "status": 0, "warning": "not yet" } }).to_string();
        for (flag, expected) in
            [(None, "warning: not yet"), (Some("--json"), r#"{"done":true,"warning":"not yet"}"#)]
        {
            node.state().refusals.push_back((200, "application/json", answer.clone()));
            let words = ["search", "delete", "books", "1", "--node", &node.url].into_iter().chain(flag);
            let mut output = Vec::new();
            run(Line::try_parse_from(words).unwrap().search, &mut output).await.unwrap();
            assert_eq!(String::from_utf8(output).unwrap().trim_end(), expected);
        }
    }
}
