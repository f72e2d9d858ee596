//! Generates and hashes secrets. Passwords are hashed with argon2id. Tokens are long and random, so SHA-256 is enough.

use argon2::Argon2;
use argon2::password_hash::{PasswordHash, PasswordHasher, PasswordVerifier, SaltString};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest as hashed};

use std::time::Duration;

/// The prefix that lets people and secret scanners recognise a token.
pub const TOKEN_PREFIX: &str = "rwt_";
const TOKEN_BYTES: usize = 32;
const PASSWORD_BYTES: usize = 18;
/// The minimum length of a password.
pub const PASSWORD_BYTES_MIN: usize = 8;
/// The maximum length of a password.
pub const PASSWORD_BYTES_MAX: usize = 256;

/// Verified when the account does not exist, so that the check takes the same time.
const DUMMY_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$\
    AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Checks a password that a person has chosen.
pub fn check(password: &str) -> Result<(), String> {
    if (PASSWORD_BYTES_MIN..=PASSWORD_BYTES_MAX).contains(&password.len())
        && !password.contains(char::is_control)
    {
        return Ok(());
    }
    Err(format!(
        "a password has from {PASSWORD_BYTES_MIN} to {PASSWORD_BYTES_MAX} bytes and no control characters"
    ))
}

/// A random password that people can copy.
pub fn random(bytes: &[u8; PASSWORD_BYTES]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// A token.
pub fn token(bytes: &[u8; TOKEN_BYTES]) -> String {
    format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
}

/// Parses how long a token is valid.
pub fn token_lifetime(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(100 * 366 * 86_400);
    let lifetime = humantime::parse_duration(text.trim()).ok().filter(|lifetime| allowed.contains(lifetime));
    lifetime.ok_or_else(|| "a token is valid for 1s to 100years, such as 12h or 90d".to_owned())
}

/// Hashes a password. Takes about 20 ms of CPU time and 19 MiB.
pub fn hash(password: &str, salt: &[u8; 16]) -> Result<String, String> {
    let salt = SaltString::encode_b64(salt).map_err(|error| error.to_string())?;
    let hash = Argon2::default().hash_password(password.as_bytes(), &salt);
    hash.map(|hash| hash.to_string()).map_err(|error| error.to_string())
}

/// Whether a password matches the hash. Takes the same time if there is no hash.
pub(super) fn is_right(password: &str, hash: Option<&str>) -> bool {
    let Ok(parsed) = PasswordHash::new(hash.unwrap_or(DUMMY_HASH)) else { return false };
    let is_right = Argon2::default().verify_password(password.as_bytes(), &parsed).is_ok();
    is_right && hash.is_some()
}

/// SHA-256.
pub(super) fn digest(bytes: &[u8]) -> [u8; 32] {
    let mut digest = [0; 32];
    digest.copy_from_slice(hashed(&SHA256, bytes).as_ref());
    digest
}

/// The form in which a token is kept.
pub fn token_hash(token: &str) -> String {
    // This runs for each request, and formatting the bytes would take longer than the hash.
    let digits = digest(token.as_bytes()).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}
