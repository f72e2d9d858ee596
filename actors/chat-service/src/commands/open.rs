//! `ringwork chat open`: follows a log and sends each line of the input to it, at whichever node answers.

use super::screen::{Lines, Screen};
use super::tail::{back_off, is_final, run_at};
use super::{TailArguments, user_path};
use awc::http::Method;
use ringwork_chat::MessageId;
use ringwork_chat::limits::TEXT_BYTES_MAX;
use ringwork_server::command::client::{CliError, NodeArguments, NodeClient, NodeUrl, explanation};
use ringwork_server::command::source::standard_input;
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Write, stderr, stdout};
use std::net::SocketAddr;
use tokio::sync::mpsc;

const EARLIER_MESSAGES: usize = 20;
const ATTEMPTS_MAX: u32 = 8;
const HELP: &str = "\
Shows the last 20 messages, and new ones as they come. Lines are edited as in a shell; Ctrl-D or
Ctrl-C ends. If the node fails, it fails over to another member, and no line is stored twice. Finding
the members needs admin.read; without that, name them with --also.

Example:
  ringwork chat open ann --from bob";

/// Arguments of `ringwork chat open`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct OpenArguments {
    /// The user whose log to open.
    user: String,
    /// The sender of your messages.
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// Another node, in place of the members that the first one names. May be repeated.
    #[arg(long, value_name = "URL")]
    also: Vec<String>,
    #[command(flatten)]
    node: NodeArguments,
}

pub(super) async fn run(arguments: OpenArguments) -> Result<(), CliError> {
    let OpenArguments { user, from, also, node } = arguments;
    let (path, first) = (user_path(&user, "messages")?, node.client()?);
    let others = if also.is_empty() { other_members(&first).await? } else { also };
    let nodes: Vec<_> = [Ok(first)]
        .into_iter()
        .chain(others.iter().map(|url| NodeClient::new(url)))
        .collect::<Result<_, _>>()?;

    let newest = format!("{path}?before=end&limit={}", EARLIER_MESSAGES + 1);
    let page = at_any(&nodes, &mut 0, async |client| client.get(&newest).await).await?;
    // Tombstones take places in a page, so a short one need not be the whole log.
    let has_earlier = page["messages"].get(EARLIER_MESSAGES).is_some() || page["next"].is_string();
    let before_them = page["messages"][0]["id"].as_str().filter(|_| has_earlier);
    let after = before_them.map_or_else(|| MessageId::SMALLEST.to_string(), str::to_owned);

    let (screen, lines) = match !node.json && Screen::is_there() {
        true => Screen::open().map(|(screen, lines)| (Some(screen), lines)),
        false => read_lines().map(|lines| (None, lines)),
    }
    .map_err(unreadable)?;
    let screen = screen.as_ref();
    let (mut output, mut errors) = (on(screen, stdout()), on(screen, stderr()));
    let following = TailArguments { user, after: Some(after), retries: None, node };
    tokio::select! {
        ended = run_at(&nodes, following, &mut output, &mut errors) => ended,
        ended = send_lines(lines, &nodes, &path, from.as_deref(), screen) => ended,
    }
}

fn on<'a>(screen: Option<&'a Screen>, otherwise: impl Write + 'a) -> Box<dyn Write + 'a> {
    match screen {
        Some(screen) => Box::new(screen),
        None => Box::new(otherwise),
    }
}

fn unreadable(error: io::Error) -> CliError {
    CliError::Failed(format!("cannot read the input: {error}"))
}

/// The URLs of the other members that answer now.
async fn other_members(first: &NodeClient) -> Result<Vec<String>, CliError> {
    let overview = match first.get("/admin/overview").await {
        Err(error @ CliError::Refused { status: 403 | 404, .. }) => {
            let _ = writeln!(stderr(), "warning: no other node is known ({error}); name some with --also");
            return Ok(Vec::new());
        }
        overview => overview?,
    };

    let (own, is_https) = NodeUrl::with_scheme(first.url())?;
    let url_of = |member: &Value| {
        let name = member["name"].as_str().filter(|name| overview["cluster"]["node"] != *name)?;
        let http: SocketAddr = overview["reports"][name]["http_address"].as_str()?.parse().ok()?;
        let (host, _) = member["address"].as_str()?.rsplit_once(':')?;
        let address =
            if http.ip().is_unspecified() { format!("{host}:{}", http.port()) } else { http.to_string() };

        // The loopback address of a remote node would send the login to some program on this machine.
        let url = format!("{}://{address}", if is_https { "https" } else { "http" });
        (own.is_loopback() || !NodeUrl::parse(&url).ok()?.is_loopback()).then_some(url)
    };
    Ok(overview["cluster"]["members"].as_array().into_iter().flatten().filter_map(url_of).collect())
}

/// Asks the nodes in turn. `place` is the one that has answered last.
async fn at_any(
    nodes: &[NodeClient],
    place: &mut usize,
    ask: impl AsyncFn(&NodeClient) -> Result<Value, CliError>,
) -> Result<Value, CliError> {
    for failures in 0..ATTEMPTS_MAX - 1 {
        match ask(&nodes[*place]).await {
            Err(error) if !is_final(&error) => tokio::time::sleep(back_off(failures)).await,
            answer => return answer,
        }
        *place = (*place + 1) % nodes.len();
    }
    ask(&nodes[*place]).await
}

async fn send_lines(
    mut lines: Lines,
    nodes: &[NodeClient],
    path: &str,
    from: Option<&str>,
    screen: Option<&Screen>,
) -> Result<(), CliError> {
    let (mut place, mut failed) = (0, 0);
    while let Some(text) = lines.recv().await.transpose().map_err(unreadable)? {
        if text.is_empty() {
            continue;
        }

        // With a key, another node can be asked although the first one may have stored it.
        let key = format!("open-{:016x}", RandomState::new().hash_one(()));
        let body = json!({ "text": text, "from": from });
        let send = async |client: &NodeClient| {
            client.ask(Method::POST, path, &[("idempotency-key", &key)], Some(&body)).await
        };
        if let Err(error) = at_any(nodes, &mut place, send).await {
            failed += 1;
            writeln!(on(screen, stderr()), "not confirmed: {} ({error})", explanation(&text))
                .map_err(CliError::writing)?;
        }
        screen.into_iter().for_each(Screen::note_outcome);
    }

    if failed == 0 {
        Ok(())
    } else {
        Err(CliError::Failed(format!("{failed} of the lines were not confirmed")))
    }
}

/// Reads on a thread of its own, because the runtime would wait for a blocking task when it ends.
fn read_lines() -> io::Result<Lines> {
    let (sender, lines) = mpsc::channel(1);
    let read = move || {
        let mut input = BufReader::new(standard_input());
        std::iter::from_fn(|| read_line(&mut input).transpose())
            .try_for_each(|line| sender.blocking_send(line))
    };
    std::thread::Builder::new().spawn(read).map(|_| lines)
}

fn read_line(input: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    input.take((TEXT_BYTES_MAX + "\r\n".len()) as u64).read_until(b'\n', &mut line)?;
    if line.len() > TEXT_BYTES_MAX && !line.ends_with(b"\n") {
        return Err(io::Error::other(format!("a line has more than {TEXT_BYTES_MAX} bytes")));
    }

    let text = str::from_utf8(&line).map_err(|_| io::Error::other("a line is not UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').lines().next().map(str::to_owned))
}
