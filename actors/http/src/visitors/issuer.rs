//! One identity provider, with the keys that this node knows of it.

use super::keys::KeySet;
use super::token::{Provider, Rejection};
use super::{LoginError, Verified};
use ringwork_platform::post::Permits;
use ringwork_platform::time::Clock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How long, and how many, logins wait for a key that may be new.
const NEW_KEY_WITHIN: Duration = Duration::from_secs(4);
const WAITING_MAX: usize = 512;

/// The keys that a node knows, and why its last attempt to renew them has failed.
#[derive(Default)]
struct Known {
    keys: Arc<KeySet>,
    failure: Option<String>,
    /// Counts the attempts that have begun, and is the number of the last one that has ended.
    begun: u64,
    ended: u64,
}

/// An outage of one provider does not affect the logins of another.
pub struct Issuer {
    pub(super) provider: Provider,
    /// Notified when a token may have been signed with a new key.
    pub keys_wanted: Notify,
    known: watch::Sender<Known>,
    waiting: Arc<Permits>,
}

impl Issuer {
    pub(super) fn new(provider: Provider) -> Arc<Self> {
        super::signatures::install();
        Arc::new(Self {
            provider,
            keys_wanted: Notify::new(),
            known: watch::Sender::default(),
            waiting: Permits::new(WAITING_MAX),
        })
    }

    pub(super) fn has_key(&self, fingerprint: [u8; 32]) -> bool {
        self.known.borrow().keys.fingerprints().any(|known| known == fingerprint)
    }

    /// Replaces the keys by those of `fetch`, or keeps them after an error. Returns whether they have changed.
    pub async fn renew_keys(&self, fetch: impl Future<Output = Result<KeySet, String>>) -> bool {
        self.known.send_modify(|known| known.begun += 1);
        let (fetched, mut has_changed) = (fetch.await, false);

        self.known.send_modify(|known| {
            known.ended = known.begun;
            known.failure = fetched.as_ref().err().cloned();
            if let Ok(keys) = fetched {
                has_changed = !keys.fingerprints().eq(known.keys.fingerprints());
                known.keys = Arc::new(keys);
            }
        });
        has_changed
    }

    /// The number of known keys, and why they cannot be renewed.
    pub fn key_status(&self) -> (usize, Option<String>) {
        let known = self.known.borrow();
        (known.keys.fingerprints().count(), known.failure.clone())
    }

    pub(super) async fn verify(&self, token: &str, clock: &Clock) -> Result<Verified, LoginError> {
        let check = || {
            let keys = self.known.borrow().keys.clone();
            self.provider.check(token, &keys, clock.wall_ms())
        };
        let mut checked = check();
        if let Err(Rejection::Signature) = checked {
            // Some providers keep the id of a key that they replace.
            self.keys_wanted.notify_one();
        }
        if let Err(Rejection::UnknownKey) = checked {
            self.wait_for_keys().await.ok_or(LoginError::Unchecked)?;
            checked = check();
        }
        checked.map_err(|rejection| LoginError::Wrong(rejection.to_string()))
    }

    /// An attempt that has begun before the token came may lack its key, so only a later one counts.
    async fn wait_for_keys(&self) -> Option<()> {
        let (_place, mut changes) = (self.waiting.take()?, self.known.subscribe());
        let begun = changes.borrow().begun;
        self.keys_wanted.notify_one();

        let renewed =
            tokio::time::timeout(NEW_KEY_WITHIN, changes.wait_for(|known| known.ended > begun)).await;
        renewed.ok()?.ok()?.failure.is_none().then_some(())
    }
}
