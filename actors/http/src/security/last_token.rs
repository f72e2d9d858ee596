//! Remembers whose token a connection has sent last, because most clients send the same one with every request. That
//! saves hashing it each time. Permissions are not remembered: each request is authorized anew.

use super::Login;
use super::account::Accounts;
use std::cell::RefCell;
use std::sync::{Arc, Weak};

/// The cache of one connection.
#[derive(Default)]
pub(crate) struct LastToken(RefCell<Option<Box<Verified>>>);

struct Verified {
    /// The header `Authorization`.
    header: Vec<u8>,
    /// Any change replaces the accounts as a whole. This reference keeps later ones from getting the same address.
    accounts: Weak<Accounts>,
    login: Login,
    expires_ms: Option<u64>,
}

/// Takes the same time wherever the bytes differ. Behind a proxy, several clients share a connection.
fn is_same_secret(one: &[u8], other: &[u8]) -> bool {
    let difference = || one.iter().zip(other).fold(0, |difference, (one, other)| difference | (one ^ other));
    one.len() == other.len() && std::hint::black_box(difference()) == 0
}

impl LastToken {
    /// The user whose token is in the header, unless it has expired. `None` also for a name with a password.
    pub(super) fn user(
        &self,
        header: &[u8],
        accounts: &Arc<Accounts>,
        now_ms: impl FnOnce() -> u64,
    ) -> Option<Login> {
        let mut last = self.0.borrow_mut();
        let is_current = |last: &Verified| {
            last.accounts.as_ptr() == Arc::as_ptr(accounts) && is_same_secret(&last.header, header)
        };

        if !last.as_deref().is_some_and(is_current) {
            let (name, expires_ms) = accounts.token(super::read_login(header)?.token()?)?;
            *last = Some(Box::new(Verified {
                header: header.to_vec(),
                accounts: Arc::downgrade(accounts),
                login: Login(name.into()),
                expires_ms,
            }));
        }

        let Verified { login, expires_ms, .. } = last.as_deref()?;
        expires_ms.is_none_or(|expires_ms| now_ms() < expires_ms).then(|| login.clone())
    }
}
