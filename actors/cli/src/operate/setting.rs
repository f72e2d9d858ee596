//! `ringwork set`, `get` and `unset`: show and change run-time settings. The node defines the settings, validates the
//! values and distributes them.

use crate::operate::cluster::understood;
use awc::http::Method;
use ringwork_cluster::cluster::administration::ClusterSetting;
use ringwork_server::command::client::{
    CliError, NodeArguments, json_line, percent_encode, printable, query_string, write_line,
};
use ringwork_server::command::table::{Align, Table};
use serde_json::{Value, json};
use std::io::Write;

#[cfg(test)]
mod tests;

const SET_HELP: &str = "\
Sets a value for the whole cluster. Running nodes apply it within seconds, others when they return.
It persists across restarts and overrides the node's configuration. --of sets it for one node, which
overrides the cluster's value. 'ringwork get' lists the available settings.

Examples:
  ringwork set handoff.limit 8
  ringwork set handoff.bytes_per_second 64MiB --of n3
  ringwork set log.level debug --of n3
  ringwork set MODULE.w all";

const GET_HELP: &str = "\
Shows the node's effective values and their source: set for the node, set for the cluster, or taken
from the node's configuration.

Examples:
  ringwork get
  ringwork get handoff.limit --json | jq -r .value";

const UNSET_HELP: &str = "\
A node then uses the value set for the cluster or, if there is none, its own configuration.

Examples:
  ringwork unset handoff.limit
  ringwork unset log.level --of n3";

/// Arguments of `ringwork set`.
#[derive(Debug, clap::Args)]
#[command(after_help = SET_HELP)]
pub struct SetArguments {
    /// The setting's name.
    #[arg(value_name = "KEY")]
    pub key: String,
    /// Its value.
    #[arg(value_name = "VALUE", allow_hyphen_values = true)]
    pub value: String,
    /// Set it only for this node, by name or id.
    #[arg(long, value_name = "NODE")]
    pub of: Option<String>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork get`.
#[derive(Debug, clap::Args)]
#[command(after_help = GET_HELP)]
pub struct GetArguments {
    /// The setting's name; without it all are shown.
    #[arg(value_name = "KEY")]
    pub key: Option<String>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

/// Arguments of `ringwork unset`.
#[derive(Debug, clap::Args)]
#[command(after_help = UNSET_HELP)]
pub struct UnsetArguments {
    /// The setting's name.
    #[arg(value_name = "KEY")]
    pub key: String,
    /// Remove only this node's override, by name or id.
    #[arg(long, value_name = "NODE")]
    pub of: Option<String>,
    /// Which node to ask.
    #[command(flatten)]
    pub node: NodeArguments,
}

fn path(key: &str) -> String {
    format!("/admin/settings/{}", percent_encode(key))
}

/// `ringwork set`.
pub async fn set(arguments: SetArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let SetArguments { key, value, of, node } = arguments;
    let mut body = json!({ "value": value });
    if let Some(of) = of {
        body["of"] = json!(of);
    }
    let client = node.client()?;
    let answer = client.ask(Method::PUT, &path(&key), &[], Some(&body)).await?;
    changed(&answer, client.url(), &node, output)
}

/// `ringwork unset`.
pub async fn unset(arguments: UnsetArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let UnsetArguments { key, of, node } = arguments;
    let query = of.map(|of| query_string(&[("of", of)])).unwrap_or_default();
    let client = node.client()?;
    let answer = client.ask(Method::DELETE, &format!("{}{query}", path(&key)), &[], None).await?;
    changed(&answer, client.url(), &node, output)
}

fn changed(answer: &Value, url: &str, node: &NodeArguments, output: &mut dyn Write) -> Result<(), CliError> {
    if node.json {
        return write_line(output, &json_line(answer));
    }
    let setting: ClusterSetting = understood(answer, url)?;
    for line in lines(&setting) {
        write_line(output, &line)?;
    }
    Ok(())
}

/// `ringwork get`.
pub async fn get(arguments: GetArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let GetArguments { key, node } = arguments;
    let client = node.client()?;
    if let Some(key) = key {
        let answer = client.get(&path(&key)).await?;
        return changed(&answer, client.url(), &node, output);
    }

    let answer = client.get("/admin/settings").await?;
    if node.json {
        return write_line(output, &json_line(&answer));
    }

    let settings: Vec<ClusterSetting> =
        understood(answer.get("settings").unwrap_or(&Value::Null), client.url())?;
    let columns = [
        ("setting", Align::Left),
        ("in force", Align::Left),
        ("set for", Align::Left),
        ("other nodes", Align::Left),
        ("takes", Align::Left),
    ];
    let mut table = Table::new(&columns);

    for setting in &settings {
        table.row([
            setting.key.clone(),
            setting.value.clone(),
            setting.source.clone(),
            of_nodes(setting),
            setting.takes.clone(),
        ]);
    }
    table.write(output)
}

fn of_nodes(setting: &ClusterSetting) -> String {
    let each: Vec<String> = setting.nodes.iter().map(|(node, value)| format!("{node}: {value}")).collect();
    each.join(", ")
}

/// Formats a setting as lines of text.
fn lines(setting: &ClusterSetting) -> Vec<String> {
    let source = match setting.source.as_str() {
        "node" => "set for this node".to_owned(),
        "cluster" => "set for the cluster".to_owned(),
        "configuration" => "from this node's configuration".to_owned(),
        other => other.to_owned(),
    };
    let mut lines = match setting.source.is_empty() {
        true => vec![format!("{} is not set", setting.key)],
        false => vec![format!("{} = {} on this node, {source}", setting.key, setting.value)],
    };
    if let Some(cluster) = setting.cluster.as_ref().filter(|_| setting.source != "cluster") {
        lines.push(format!("the cluster: {cluster}"));
    }
    lines.extend(setting.nodes.iter().map(|(node, value)| format!("{node}: {value}")));
    lines.iter().map(|line| printable(line).into_owned()).collect()
}
