//! `ringwork user`: manages users, roles and grants. The nodes enforce the permissions.

use awc::http::Method;
use ringwork_http::security::password;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, percent_encode, printable, write_line,
};
use ringwork_server::command::table::{Align, Table};
use serde_json::{Value, json};
use std::io::{Read, Write};

const HELP: &str = "\
Roles: admin may do everything, writer reads and writes data, reader reads it, monitor sees the status.
Create a role of your own with 'grant role:NAME …', then give it with 'add --role NAME'.

Permissions, written MODULE.VERB; MODULE.* is all of a module, and * is everything:
{permissions}  any other module: read write

Examples:
  ringwork user add ann --role admin
  ringwork user add shop --role writer --token
  ringwork user grant bob MODULE.read,MODULE.write --on self
  ringwork user revoke bob MODULE.write --on self";

/// Maximum bytes read from standard input.
const INPUT_BYTES_MAX: u64 = 4096;

/// Arguments of `ringwork user`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP.replace("{permissions}", &ringwork_http::security::permission::table()))]
pub struct UserArguments {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, clap::Subcommand)]
enum UserCommand {
    /// Creates a user and prints a random password or a token, which is shown only once.
    Add {
        /// The name.
        name: String,
        /// A role. May be given more than once.
        #[arg(long, value_name = "ROLE")]
        role: Vec<String>,
        /// A token for a program, in place of a password.
        #[arg(long)]
        token: bool,
        /// How long the token is valid, such as 90d. By default it does not expire.
        #[arg(long, value_name = "TIME", requires = "token", value_parser = checked_lifetime)]
        expires_in: Option<String>,
        /// Read the password from standard input.
        #[arg(long, conflicts_with = "token")]
        password_stdin: bool,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Shows users and roles.
    List {
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Replaces the roles of a user.
    Roles {
        /// The user.
        name: String,
        /// The roles; give none to remove all.
        role: Vec<String>,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Sets a new password, random unless one is given. Users who log in with their password can set their own.
    Password {
        /// The user.
        name: String,
        /// Read it from standard input.
        #[arg(long)]
        password_stdin: bool,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Creates a token for a program.
    Token {
        /// The user.
        name: String,
        /// What the token is for.
        #[arg(long = "for", value_name = "PROGRAM", default_value = "default")]
        program: String,
        /// How long it is valid, such as 90d. By default it does not expire.
        #[arg(long, value_name = "TIME", conflicts_with = "remove", value_parser = checked_lifetime)]
        expires_in: Option<String>,
        /// Remove it instead.
        #[arg(long)]
        remove: bool,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
    /// Gives permissions to a user, or to a role as role:NAME.
    Grant(GrantArguments),
    /// Revokes permissions.
    Revoke(GrantArguments),
    /// Removes a user, or a role as role:NAME.
    Remove {
        /// The name.
        name: String,
        /// Which node to ask.
        #[command(flatten)]
        node: NodeArguments,
    },
}

impl UserCommand {
    fn node(&self) -> &NodeArguments {
        match self {
            Self::Add { node, .. }
            | Self::List { node }
            | Self::Roles { node, .. }
            | Self::Password { node, .. }
            | Self::Token { node, .. }
            | Self::Remove { node, .. } => node,
            Self::Grant(grant) | Self::Revoke(grant) => &grant.node,
        }
    }
}

#[derive(Debug, clap::Args)]
struct GrantArguments {
    /// The user, or role:NAME.
    name: String,
    /// Permissions, separated by commas.
    #[arg(value_delimiter = ',', required = true)]
    permissions: Vec<String>,
    /// The resource, as 'user --help' describes it; 'self' is the user's own name.
    #[arg(long, value_name = "THING", default_value = "any")]
    on: String,
    /// Which node to ask.
    #[command(flatten)]
    node: NodeArguments,
}

fn path(name: &str, rest: &str) -> String {
    format!("/admin/users/{}{rest}", percent_encode(name))
}

fn checked_lifetime(text: &str) -> Result<String, String> {
    password::token_lifetime(text).map(|_| text.to_owned())
}

/// The request for a token. Nodes of earlier releases refuse a field that they do not know, even if it is null.
fn token_body(name: &str, expires_in: Option<String>) -> Value {
    expires_in.map_or_else(|| json!({ "name": name }), |time| json!({ "name": name, "expires_in": time }))
}

fn password_from(input: &mut dyn Read) -> Result<Value, CliError> {
    let mut text = String::new();
    let read = input.take(INPUT_BYTES_MAX).read_to_string(&mut text);
    read.map_err(|error| CliError::Failed(format!("cannot read the password: {error}")))?;
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        return Err(CliError::Usage("standard input has no password".to_owned()));
    }
    password::check(password).map_err(CliError::Usage)?;
    Ok(json!({ "password": password }))
}

/// `ringwork user`.
pub async fn run(
    arguments: UserArguments,
    input: &mut dyn Read,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let UserArguments { command } = arguments;
    let node = command.node().clone();
    let client = node.client()?;

    let answer = match command {
        UserCommand::Add { name, role, token, expires_in, password_stdin, .. } => {
            let password = if password_stdin { Some(password_from(input)?) } else { None };
            let account = json!({ "roles": role, "create": true });
            client.ask(Method::PUT, &path(&name, ""), &[], Some(&account)).await?;
            let login = if token {
                client.post(&path(&name, "/tokens"), Some(&token_body("default", expires_in))).await
            } else {
                client.post(&path(&name, "/password"), password.as_ref()).await
            };
            login.map_err(|error| without_login(error, &name))?
        }
        UserCommand::List { .. } => {
            let answer = client.get("/admin/users").await?;
            return if node.json {
                write_line(output, &json_line(&answer))
            } else {
                write_list(&answer, output)
            };
        }
        UserCommand::Roles { name, role, .. } => {
            let account = json!({ "roles": role, "create": false });
            client.ask(Method::PUT, &path(&name, ""), &[], Some(&account)).await?
        }
        UserCommand::Password { name, password_stdin, .. } => {
            let password = if password_stdin { Some(password_from(input)?) } else { None };
            client.post(&path(&name, "/password"), password.as_ref()).await?
        }
        UserCommand::Token { name, program, remove: true, .. } => {
            let path = path(&name, &format!("/tokens/{}", percent_encode(&program)));
            client.ask(Method::DELETE, &path, &[], None).await?
        }
        UserCommand::Token { name, program, expires_in, remove: false, .. } => {
            client.post(&path(&name, "/tokens"), Some(&token_body(&program, expires_in))).await?
        }
        UserCommand::Grant(grant) => changed(&client, &grant, "/grant").await?,
        UserCommand::Revoke(grant) => changed(&client, &grant, "/revoke").await?,
        UserCommand::Remove { name, .. } => client.ask(Method::DELETE, &path(&name, ""), &[], None).await?,
    };

    if node.json {
        return write_line(output, &json_line(&answer));
    }

    let text = |field: &str| answer.get(field).and_then(Value::as_str);
    for (field, what) in [("password", "password"), ("token", "token")] {
        if let Some(secret) = text(field) {
            write_line(output, &format!("{what}: {}", printable(secret)))?;
            write_line(output, "it is not shown again")?;
            return Ok(());
        }
    }

    if answer.get("removed").is_some() {
        return write_line(output, &format!("{} is removed", printable(text("name").unwrap_or_default())));
    }

    write_list(&json!({ "accounts": [answer] }), output)?;
    let mut warnings = answer["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    warnings.try_for_each(|warning| write_line(output, &format!("warning: {}", printable(warning))))
}

/// The account is there by now, so the same command would be refused.
fn without_login(mut error: CliError, name: &str) -> CliError {
    if let CliError::Refused { message, .. } | CliError::Failed(message) = &mut error {
        let name = printable(name);
        *message =
            format!("{message}. The user {name} was added; set a login with 'user password' or 'user token'");
    }
    error
}

async fn changed(
    client: &ringwork_server::command::client::NodeClient,
    grant: &GrantArguments,
    what: &str,
) -> Result<Value, CliError> {
    let body = json!({ "permissions": grant.permissions, "on": grant.on });
    client.post(&path(&grant.name, what), Some(&body)).await
}

fn write_list(answer: &Value, output: &mut dyn Write) -> Result<(), CliError> {
    let columns =
        [("name", Align::Left), ("roles", Align::Left), ("login", Align::Left), ("grants", Align::Left)];
    let mut table = Table::new(&columns);

    let items =
        |value: &Value, field: &str| value.get(field).and_then(Value::as_array).cloned().unwrap_or_default();
    let joined = |values: &[Value]| values.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ");

    for account in items(answer, "accounts") {
        let mut logins: Vec<String> = Vec::new();
        if account.get("has_password") == Some(&Value::Bool(true)) {
            logins.push("password".to_owned());
        }
        let with_expiry = |name: &str| match account["tokens_expire"][name].as_str() {
            Some(at) => json!(format!("{name} (until {at})")),
            None => json!(name),
        };
        let tokens: Vec<Value> =
            items(&account, "tokens").iter().filter_map(Value::as_str).map(with_expiry).collect();
        if !tokens.is_empty() {
            logins.push(format!("tokens {}", joined(&tokens)));
        }

        let grants: Vec<String> = items(&account, "grants")
            .iter()
            .map(|grant| {
                let on = grant.get("on").and_then(Value::as_str).unwrap_or_default();
                format!("{} on {on}", joined(&items(grant, "permissions")))
            })
            .collect();

        let name = account.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
        table.row([name, joined(&items(&account, "roles")), logins.join(", "), grants.join("; ")]);
    }
    table.write(output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use ringwork_server::settings::{Engine, Settings};
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        user: UserArguments,
    }

    async fn user_at(node: SocketAddr, words: &str) -> Result<String, CliError> {
        let line = format!("user {words} --node http://{node}");
        let (arguments, mut output) = (Line::try_parse_from(line.split(' ')).unwrap().user, Vec::new());
        run(arguments, &mut std::io::empty(), &mut output).await.map(|()| String::from_utf8(output).unwrap())
    }

    /// A node that answers one request, and then ends.
    async fn answer_once(listener: tokio::net::TcpListener) {
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(listener);

        let mut request = Vec::new();
        while !request.ends_with(b"}") {
            request.push(stream.read_u8().await.unwrap());
        }
        let head =
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: 2";
        stream.write_all(format!("{head}\r\n\r\n{{}}").as_bytes()).await.unwrap();
    }

    #[actix_rt::test]
    async fn a_failed_login_says_that_the_user_exists() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = listener.local_addr().unwrap();
        actix_rt::spawn(answer_once(listener));

        let error = user_at(node, "add ann").await.unwrap_err().to_string();
        assert!(error.contains("The user ann was added"), "{error}");
    }

    #[actix_rt::test]
    async fn setting_the_roles_of_a_mistyped_name_creates_no_user() {
        let mut settings = Settings::default();
        settings.store.engine = Engine::Memory;
        settings.http.address.set_port(0);
        settings.cluster.address.set_port(0);
        let served = ringwork_server::server::serve(&settings, Default::default()).await.unwrap();
        let user = async |words: &str| user_at(served.address(), words).await;

        user("add ann --role admin --token").await.unwrap();
        let error = user("roles anm reader").await.unwrap_err().to_string();
        assert!(error.contains("no such user"), "{error}");
        assert!(!user("list").await.unwrap().contains("anm"));
        assert!(user("roles ann reader").await.unwrap().contains("reader"));
        served.stop().await.unwrap();
    }
}
