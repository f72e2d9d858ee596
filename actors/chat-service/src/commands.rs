//! `ringwork chat`: sends, reads and follows messages, and lists users. Terminal control characters in messages are
//! escaped. Cursors are opaque and are passed back to the node unchanged.

use awc::http::Method;
use ringwork_chat::limits::TEXT_BYTES_MAX;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, percent_encode, printable, query_string, write_line,
};
use ringwork_server::command::source::{self, STANDARD_INPUT};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::io::Write;
use std::time::Duration;

mod delete;
mod open;
mod screen;
mod tail;
#[cfg(test)]
mod tests;
mod users;

/// How long the client waits beyond the node's deadline, so that it receives the node's own timeout error.
const GRACE: Duration = Duration::from_secs(5);
/// Idempotency keys are this long at most; the node refuses longer ones.
const KEY_BYTES_MAX: usize = 128;

const SEND_HELP: &str = "\
Succeeds when enough replicas have the message (see --w). If there is no response, it may still have
been stored. With --key it is safe to retry: the message is stored only once.

Examples:
  ringwork chat send ann 'see you at eight' --from bob --key bobs-message-17
  df -h | ringwork chat send ann -";

const GET_HELP: &str = "\
Prints one message per line: time, sender, text. A user without messages is not an error. With only
--before, pages go from newest to oldest; within a page the oldest message comes first.

Examples:
  ringwork chat get ann --limit 20
  ringwork chat get ann --all --json";

const TAIL_HELP: &str = "\
After a lost connection, reconnects and resumes after the last message shown, and reports this on
standard error. Exits when interrupted, on a permanent refusal, or after --retries attempts.

Example:
  ringwork chat tail ann --json | jq -r .text";

const USERS_HELP: &str = "\
Prints one user per line, sorted by name. Fails if the list is incomplete, even if part of it was
printed.

Examples:
  ringwork chat users --prefix team-
  ringwork chat users --json | jq -r 'select(.user) | .user'";

const SEARCH_HELP: &str = "\
Queries use Lucene syntax: words, \"phrases\", + and -, hel*. Searching requires an index named
chat.

Examples:
  ringwork search index create chat
  ringwork chat search 'dinner -cancelled' --user ann";

/// Arguments of `ringwork chat search`.
#[derive(Debug, clap::Args)]
#[command(after_help = SEARCH_HELP)]
pub struct SearchArguments {
    /// The query.
    #[arg(allow_hyphen_values = true)]
    pub query: String,
    /// Only messages to this user.
    #[arg(long)]
    pub user: Option<String>,
    /// How many messages to show.
    #[arg(long, value_name = "N", default_value_t = 50)]
    pub limit: u32,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork chat`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  ringwork chat send ann 'hello' --from bob && ringwork chat get ann")]
pub struct ChatArguments {
    /// The subcommand.
    #[command(subcommand)]
    pub command: ChatCommand,
}

/// The chat subcommands.
#[derive(Debug, clap::Subcommand)]
pub enum ChatCommand {
    /// Send a message to a user.
    Send(SendArguments),
    /// Read a user's messages, oldest first.
    Get(GetArguments),
    /// Follow a user's messages as they arrive, reconnecting if necessary.
    Tail(TailArguments),
    /// List the users that have messages.
    Users(UsersArguments),
    /// Find messages by their words, the newest first.
    #[command(hide = true)] // the search module serves it, and shows it
    Search(SearchArguments),
}

/// Arguments of `ringwork chat send`.
#[derive(Debug, clap::Args)]
#[command(after_help = SEND_HELP)]
pub struct SendArguments {
    /// The recipient.
    pub user: String,
    /// The message; - reads standard input and drops the final newline.
    #[arg(allow_hyphen_values = true)]
    pub text: String,
    /// The sender.
    #[arg(long, value_name = "NAME")]
    pub from: Option<String>,
    /// An idempotency key: retries with the same key store the message only once.
    #[arg(long, value_name = "IDEMPOTENCY_KEY")]
    pub key: Option<String>,
    /// Replicas that have to confirm: a number, `quorum`, `all` or `one`.
    #[arg(long, value_name = "N")]
    pub w: Option<String>,
    /// Replicas that have to have it on disk.
    #[arg(long, value_name = "N")]
    pub dw: Option<String>,
    /// Confirming replicas that must be primaries, not fallbacks.
    #[arg(long, value_name = "N")]
    pub pw: Option<String>,
    /// Different nodes that have to confirm.
    #[arg(long, value_name = "N")]
    pub node_confirms: Option<String>,
    /// Quorum flags shared by send and get.
    #[command(flatten)]
    pub quorum: QuorumArguments,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork chat get`.
#[derive(Debug, clap::Args)]
#[command(after_help = GET_HELP)]
pub struct GetArguments {
    /// The user whose messages to read.
    pub user: String,
    /// Only messages after this id or cursor.
    #[arg(long, value_name = "ID")]
    pub after: Option<String>,
    /// Only messages before this id or cursor.
    #[arg(long, value_name = "ID")]
    pub before: Option<String>,
    /// Maximum messages per page; the node's default is 100.
    #[arg(long, value_name = "N")]
    pub limit: Option<u32>,
    /// Read page after page until there are no more.
    #[arg(long)]
    pub all: bool,
    /// Replicas that have to answer: a number, `quorum`, `all` or `one`.
    #[arg(long, value_name = "N")]
    pub r: Option<String>,
    /// Answering replicas that must be primaries, not fallbacks.
    #[arg(long, value_name = "N")]
    pub pr: Option<String>,
    /// Quorum flags shared by send and get.
    #[command(flatten)]
    pub quorum: QuorumArguments,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork chat tail`.
#[derive(Debug, clap::Args)]
#[command(after_help = TAIL_HELP)]
pub struct TailArguments {
    /// The user whose messages to follow.
    pub user: String,
    /// Begin after this id.
    #[arg(long, value_name = "ID")]
    pub after: Option<String>,
    /// Give up after this many failed attempts in a row; without it, never.
    #[arg(long, value_name = "N")]
    pub retries: Option<u32>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork chat users`.
#[derive(Debug, clap::Args)]
#[command(after_help = USERS_HELP)]
pub struct UsersArguments {
    /// Only users whose names have this prefix.
    #[arg(long, value_name = "TEXT")]
    pub prefix: Option<String>,
    /// Stop after this many users.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Quorum flags that sending and reading share.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct QuorumArguments {
    /// Replicas of the message, if other than the node's default.
    #[arg(long, value_name = "N")]
    pub n_val: Option<String>,
    /// Whether fallbacks may replace replicas that are down.
    #[arg(long, value_name = "true|false")]
    pub sloppy: Option<bool>,
    /// How long the node may take, as in 500ms.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pub timeout: Option<Duration>,
}

impl QuorumArguments {
    fn parameters(&self, own: &[(&'static str, &Option<String>)]) -> Vec<(&'static str, String)> {
        let sloppy = self.sloppy.map(|sloppy| sloppy.to_string());
        let timeout = self.timeout.map(|timeout| timeout.as_millis().to_string());
        let shared = [("n_val", &self.n_val), ("sloppy", &sloppy), ("timeout", &timeout)];
        own.iter().chain(&shared).filter_map(|(name, value)| Some((*name, (*value).clone()?))).collect()
    }
}

/// Runs a chat subcommand. Results go to `output`, diagnostics to `errors`.
pub async fn run(
    arguments: ChatArguments,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    match arguments.command {
        ChatCommand::Send(arguments) => send(arguments, output).await,
        ChatCommand::Get(arguments) => get(arguments, output, errors).await,
        ChatCommand::Tail(arguments) => tail::run(arguments, output, errors).await,
        ChatCommand::Users(arguments) => users::run(arguments, output).await,
        ChatCommand::Search(arguments) => search(arguments, output).await,
    }
}

/// All subcommands of `ringwork chat`. [`ChatCommand`] is released, so it cannot gain any.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  ringwork chat send ann 'hello' --from bob && ringwork chat get ann")]
pub(crate) struct AllArguments {
    #[command(subcommand)]
    command: AnyCommand,
}

#[derive(clap::Subcommand)]
enum AnyCommand {
    #[command(flatten)]
    Released(ChatCommand),
    /// Delete a user's messages, up to one of them or all.
    Delete(delete::DeleteArguments),
    /// Chat in the terminal: follow a user's messages, and send each line that you type.
    Open(open::OpenArguments),
}

pub(crate) async fn run_any(arguments: AllArguments) -> Result<(), CliError> {
    let mut output = std::io::stdout();
    match arguments.command {
        AnyCommand::Released(command) => super::run_command(ChatArguments { command }).await,
        AnyCommand::Delete(arguments) => delete::run(arguments, &mut output).await,
        AnyCommand::Open(arguments) => open::run(arguments).await,
    }
}

/// The URL path of a user's resource.
fn user_path(user: &str, what: &str) -> Result<String, CliError> {
    if user.is_empty() {
        return Err(CliError::Usage("the user's name is empty".to_owned()));
    }
    Ok(format!("/chat/users/{}/{what}", percent_encode(user)))
}

async fn send(arguments: SendArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let own = [
        ("w", &arguments.w),
        ("dw", &arguments.dw),
        ("pw", &arguments.pw),
        ("node_confirms", &arguments.node_confirms),
    ];
    let path = user_path(&arguments.user, "messages")? + &query_string(&arguments.quorum.parameters(&own));
    let mut headers = Vec::new();
    if let Some(key) = &arguments.key {
        // Headers allow no other characters. Checking here gives a clearer error than the HTTP library's.
        if key.is_empty() || key.len() > KEY_BYTES_MAX || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
            let what =
                format!("--key takes 1 to {KEY_BYTES_MAX} visible ASCII characters, for example a UUID");
            return Err(CliError::Usage(what));
        }
        headers.push(("idempotency-key", key.as_str()));
    }
    let text = match arguments.text {
        text if text == STANDARD_INPUT => source::read_text(text.as_ref(), TEXT_BYTES_MAX as u64)?,
        text => text,
    };
    let mut body = json!({ "text": text });
    if let Some(from) = &arguments.from {
        body["from"] = Value::from(from.as_str());
    }
    let client = client_for(&arguments.node, &arguments.quorum)?;
    let answer = client.ask(Method::POST, &path, &headers, Some(&body)).await?;
    let line = if arguments.node.json { json_line(&answer) } else { sent_line(&answer) };
    write_line(output, &line)
}

/// Returns a client whose timeout is longer than the request's.
fn client_for(
    node: &NodeArguments,
    quorum: &QuorumArguments,
) -> Result<ringwork_server::command::client::NodeClient, CliError> {
    let client = node.client()?;
    Ok(match quorum.timeout {
        Some(timeout) => client.with_answer_timeout(timeout.saturating_add(GRACE)),
        None => client,
    })
}

/// Formats `sent <id> (2 replicas confirmed, on node1, node2)`, adding the total number of replicas if the node reports
/// it.
fn sent_line(answer: &Value) -> String {
    let id = field(answer, "id");
    let mut names: Vec<Cow<'_, str>> = Vec::new();
    for node in answer.get("nodes").and_then(Value::as_array).into_iter().flatten() {
        let name = node.as_str().or_else(|| node.get("name").and_then(Value::as_str)).unwrap_or("?");
        if !names.contains(&Cow::Borrowed(name)) {
            names.push(printable(name));
        }
    }
    let confirmed =
        match (answer.get("acks").and_then(Value::as_u64), answer.get("n_val").and_then(Value::as_u64)) {
            (Some(acks), Some(all)) => format!("{acks} of {all} replicas confirmed"),
            (Some(1), None) => "1 replica confirmed".to_owned(),
            (Some(acks), None) => format!("{acks} replicas confirmed"),
            (None, _) => "confirmed".to_owned(),
        };
    let on = if names.is_empty() { String::new() } else { format!(", on {}", names.join(", ")) };
    format!("sent {id} ({confirmed}{on})")
}

async fn get(
    arguments: GetArguments,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    // With only `--before`, pages go backward and each cursor is the next `before`. Otherwise they go forward.
    let backward = arguments.before.is_some() && arguments.after.is_none();
    let (onward, mut position, bound) = if backward {
        ("before", arguments.before.clone(), ("after", None))
    } else {
        ("after", arguments.after.clone(), ("before", arguments.before.clone()))
    };
    let own = [("r", &arguments.r), ("pr", &arguments.pr), (bound.0, &bound.1)];
    let mut fixed = arguments.quorum.parameters(&own);
    fixed.extend(arguments.limit.map(|limit| ("limit", limit.to_string())));
    let client = client_for(&arguments.node, &arguments.quorum)?;
    let path = user_path(&arguments.user, "messages")?;
    let mut degraded = false;
    loop {
        let mut parameters = fixed.clone();
        parameters.extend(position.clone().map(|position| (onward, position)));
        let page = client.get(&(path.clone() + &query_string(&parameters))).await?;
        let Some(messages) = page.get("messages").and_then(Value::as_array) else {
            let url = client.url();
            return Err(CliError::Failed(format!(
                "{url} answered without messages; is this a ringwork node?"
            )));
        };
        if arguments.node.json {
            write_line(output, &json_line(&page))?;
        } else {
            messages.iter().try_for_each(|message| write_line(output, &message_line(message)))?;
        }
        if let Some(warning) = gap_warning(&page).filter(|_| !arguments.node.json) {
            let _ = writeln!(errors, "{warning}");
        }
        degraded |= page.get("degraded").and_then(Value::as_bool) == Some(true);
        let next = page.get("next").and_then(Value::as_str);
        if arguments.all && next.is_some() {
            // Avoid an endless loop if the node returns the same cursor again.
            if next == position.as_deref() {
                return Err(CliError::Failed(format!(
                    "{} does not get past {}",
                    client.url(),
                    field(&page, "next")
                )));
            }
            position = next.map(str::to_owned);
            continue;
        }
        output.flush().map_err(CliError::writing)?;
        if !arguments.node.json {
            if degraded {
                let _ = writeln!(
                    errors,
                    "fewer complete replicas than asked for could answer, so messages that were sent may be missing"
                );
            }
            hint(onward, &page, errors);
        }
        return Ok(());
    }
}

/// Prints how to continue reading. It goes to `errors`, to keep it apart from the messages.
fn hint(onward: &str, page: &Value, errors: &mut dyn Write) {
    let cursor = |name: &str| page.get(name).and_then(Value::as_str).map(shell_word);
    let _ = if let Some(next) = cursor("next") {
        writeln!(errors, "there is more: read on with --{onward}={next}, or all of it with --all")
    } else if page.get("messages").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        writeln!(errors, "no messages")
    } else if let Some(resume) = cursor("resume") {
        writeln!(errors, "no more yet: read what comes later with --after={resume}")
    } else {
        Ok(())
    };
}

/// What to say about a page or an event that tells of deleted messages.
fn gap_warning(page: &Value) -> Option<String> {
    let id = printable(page["deleted_through"].as_str()?);
    Some(format!("warning: the messages through {id} were deleted, so some may be missing here"))
}

/// Quotes untrusted text so that it can be pasted into a shell as one word.
fn shell_word(text: &str) -> String {
    let shown = printable(text);
    if !shown.is_empty()
        && shown.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.~:@%+/=".contains(&byte))
    {
        return shown.into_owned();
    }
    format!("'{}'", shown.replace('\'', r"'\''"))
}

/// Searches messages and prints one per line: recipient, time, sender and text.
async fn search(arguments: SearchArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let SearchArguments { query, user, limit, node } = arguments;
    let given = [("q", Some(query)), ("user", user), ("limit", Some(limit.to_string()))];
    let given: Vec<(&str, String)> =
        given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    let found = node.client()?.get(&format!("/chat/search{}", query_string(&given))).await?;
    if node.json {
        return write_line(output, &json_line(&found));
    }
    for message in found["messages"].as_array().into_iter().flatten() {
        write_line(output, &format!("{}: {}", field(message, "user"), message_line(message)))?;
    }
    Ok(())
}

fn message_line(message: &Value) -> String {
    let sent_at = match message.get("sent_at").and_then(Value::as_u64) {
        Some(milliseconds) => rfc3339(milliseconds),
        None => field(message, "sent_at"),
    };
    format!("{sent_at}  {}  {}", field(message, "from"), field(message, "text"))
}

fn rfc3339(milliseconds: u64) -> String {
    // Beyond the year 9999 humantime panics; a number that large is shown as it is.
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    if milliseconds >= YEAR_10000_MS {
        return milliseconds.to_string();
    }
    let moment = std::time::SystemTime::UNIX_EPOCH + Duration::from_millis(milliseconds);
    humantime::format_rfc3339_millis(moment).to_string()
}

/// A field as text that is safe to show, `-` when there is none.
fn field(object: &Value, name: &str) -> String {
    match object.get(name) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => printable(text).into_owned(),
        Some(other) => json_line(other),
    }
}
