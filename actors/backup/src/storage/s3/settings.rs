//! Reads the `AWS_*` variables, and decides who gets the credentials.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::{Certificate, ClientOptions};
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const AMAZON_DOMAINS: [&str; 4] = [".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu", ".api.aws"];

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads the `AWS_*` variables. Empty ones count as unset, and a line end from a file of secrets is dropped.
fn configured(endpoint: Option<&str>) -> Result<AmazonS3Builder, String> {
    if variable("AWS_TIMEOUT").is_some_and(|text| humantime::parse_duration(&text).is_err()) {
        return Err("AWS_TIMEOUT must be a duration such as 60s".to_owned());
    }

    let is_plain = endpoint.is_some_and(|url| url.starts_with("http://"));
    let mut options = ClientOptions::new().with_timeout(ANSWER_TIMEOUT).with_allow_http(is_plain);
    if let Some(path) = variable("AWS_CA_BUNDLE") {
        let text = std::fs::read(&path).map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))?;
        let certificates = Certificate::from_pem_bundle(&text).ok().filter(|all| !all.is_empty());
        let certificates =
            certificates.ok_or_else(|| format!("AWS_CA_BUNDLE: {path} has no certificate in PEM"))?;
        options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
    }

    let mut builder = AmazonS3Builder::new().with_client_options(options);
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| name.starts_with("AWS_")) {
        let Some((setting, value)) = name.to_ascii_lowercase().parse().ok().zip(variable(&name)) else {
            continue;
        };
        if value.chars().any(char::is_control) {
            return Err(format!("{name} has a line break or another control character"));
        }
        builder = builder.with_config(setting, value);
    }
    Ok(builder)
}

pub(super) fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_".contains(letter))
}

fn is_http_url(text: &str) -> bool {
    text.parse::<awc::http::Uri>().is_ok()
        && reqwest::Url::parse(text).is_ok_and(|url| ["http", "https"].contains(&url.scheme()))
}

/// Without keys or a token file, the library would ask the metadata service.
fn has_credentials(builder: &AmazonS3Builder) -> bool {
    let has = |setting| builder.get_config_value(&setting).is_some();
    has(Setting::AccessKeyId) && has(Setting::SecretAccessKey)
        || has(Setting::WebIdentityTokenFile) && has(Setting::RoleArn)
}

fn is_at_amazon(url: &str) -> bool {
    let url = reqwest::Url::parse(url).ok();
    let host = url.as_ref().and_then(reqwest::Url::host_str).unwrap_or_default();

    // Other people's servers can have names in these domains, too.
    let is_of_s3 =
        host.split('.').any(|label| label == "s3" || label.starts_with("s3-")) && !host.contains(".elb.");
    is_of_s3 && AMAZON_DOMAINS.iter().any(|domain| host.trim_end_matches('.').ends_with(domain))
}

/// The token service (STS) that exchanges a web identity's token for keys. `None` is Amazon's, which must not get a
/// token that is meant for another provider.
fn token_service(variable: impl Fn(&str) -> Option<String>) -> Result<Option<String>, String> {
    let for_all_services = variable("AWS_ENDPOINT_URL").or_else(|| variable("AWS_ENDPOINT"));
    let for_s3 = variable("AWS_ENDPOINT_URL_S3").or_else(|| for_all_services.clone());

    let url = match variable("AWS_ENDPOINT_URL_STS") {
        None if for_s3.as_deref().is_none_or(is_at_amazon) => return Ok(None),
        named => named.or(for_all_services),
    };
    match url.filter(|url| is_http_url(url) && url.starts_with("https://")) {
        Some(url) => Ok(Some(url)),
        None => Err("set AWS_ENDPOINT_URL_STS to the https:// URL of the service that takes the token in \
             AWS_WEB_IDENTITY_TOKEN_FILE"
            .to_owned()),
    }
}

/// Returns the settings, and the name of the server for messages.
pub(super) fn read(asks_metadata_service: bool) -> Result<(AmazonS3Builder, String), String> {
    let endpoint = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"].into_iter().find_map(variable);
    if endpoint.as_deref().is_some_and(|url| !is_http_url(url)) {
        return Err("AWS_ENDPOINT_URL must be a URL such as https://s3.example.com".to_owned());
    }

    let mut builder = configured(endpoint.as_deref())?;
    if builder.get_config_value(&Setting::Region).is_some_and(|region| !is_plain_name(&region)) {
        return Err("AWS_REGION must be a name such as eu-central-1".to_owned());
    }
    match (has_credentials(&builder), asks_metadata_service) {
        (false, false) => {
            return Err(
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add --instance-credentials to use \
                            the role of this machine. Profiles in ~/.aws are not read"
                    .to_owned(),
            );
        }
        (true, true) => {
            return Err("give either credentials in AWS_* variables or --instance-credentials".to_owned());
        }
        _ => {}
    }

    let has_keys = builder.get_config_value(&Setting::AccessKeyId).is_some();
    let has_web_identity = !has_keys && !asks_metadata_service;
    if has_web_identity && let Some(url) = token_service(variable)? {
        builder = builder.with_config(Setting::StsEndpoint, url);
    }
    Ok((builder, endpoint.unwrap_or_else(|| "Amazon S3".to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amazon_gets_only_the_tokens_for_its_own_buckets() {
        let service = |variables: &[(&str, &str)]| {
            let value = |name: &str| Some(variables.iter().find(|(its, _)| *its == name)?.1.to_owned());
            token_service(value).map(|url| url.unwrap_or_else(|| "Amazon".to_owned())).ok()
        };
        let own = "https://s3.example.com";
        let lookalike = "https://s3.amazonaws.com.example.com";
        let rented = "https://s3-1234.eu-central-1.elb.amazonaws.com";
        let amazon = "https://sts.amazonaws.com";

        for (variables, expected) in [
            (&[][..], Some("Amazon")),
            (&[("AWS_ENDPOINT_URL", "https://s3.eu-central-1.amazonaws.com")], Some("Amazon")),
            (&[("AWS_ENDPOINT_URL", own)], Some(own)),
            (&[("AWS_ENDPOINT", lookalike)], Some(lookalike)),
            (&[("AWS_ENDPOINT_URL", own), ("AWS_ENDPOINT_URL_STS", amazon)], Some(amazon)),
            (&[("AWS_ENDPOINT_URL", rented)], Some(rented)),
            (&[("AWS_ENDPOINT_URL_S3", own)], None),
            (&[("AWS_ENDPOINT_URL", "http://s3.example.com")], None),
        ] {
            assert_eq!(service(variables).as_deref(), expected, "{variables:?}");
        }
    }
}
