//! Parses the paths of Riak's routes, in both of its URL schemes, and builds paths for links. A `+` in a path means a
//! space, because Riak's clients encode it that way. The caller checks the method.

pub(super) use ringwork_http::percent::encode;

use super::fault::Fault;
use ringwork_http::front::problem::quoted;
use ringwork_http::percent;
use ringwork_kv::DEFAULT_TYPE;

/// The URL scheme of a request, which the response uses too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scheme {
    /// `/riak/B/K`: the original scheme, which has no types.
    Old,
    /// `/buckets/B/keys/K`.
    Buckets,
    /// `/types/T/buckets/B/keys/K`.
    Types,
}

/// A bucket as a request names it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Bucket {
    pub(super) scheme: Scheme,
    pub(super) bucket_type: String,
    pub(super) name: Vec<u8>,
}

/// A step of a link walk: which links it follows, and whether its results are returned. `None` matches any bucket or
/// tag; for `keep`, it means that only the last step is returned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Step {
    pub(super) bucket: Option<Vec<u8>>,
    pub(super) tag: Option<Vec<u8>>,
    pub(super) keep: Option<bool>,
}

impl Step {
    /// `BUCKET,TAG,KEEP`, each of which may be `_`. Some clients encode the commas.
    fn of(raw: &str) -> Result<Self, Fault> {
        let parts: Vec<Vec<u8>> = if raw.contains(',') {
            raw.split(',').map(decode).collect::<Result<_, _>>()?
        } else {
            decode(raw)?.split(|byte| *byte == b',').map(<[u8]>::to_vec).collect()
        };
        let any = |part: &Vec<u8>| (part != b"_").then(|| part.clone());
        match parts.as_slice() {
            [bucket, tag, keep] => {
                let keep = match keep.as_slice() {
                    b"_" => None,
                    b"0" => Some(false),
                    b"1" => Some(true),
                    _ => return Err(no_step(raw)),
                };
                Ok(Self { bucket: any(bucket), tag: any(tag), keep })
            }
            _ => Err(no_step(raw)),
        }
    }
}

fn no_step(raw: &str) -> Fault {
    Fault::bad_request(format!(
        "{:?} is not a link walk step: BUCKET,TAG,KEEP is expected, each of which may be _ for any, and \
         KEEP 0 or 1",
        quoted(raw)
    ))
}

/// The resource that a path refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Target {
    /// The buckets of a type.
    Buckets(String),
    /// The properties of a type.
    TypeProps(String),
    /// A bucket of the old scheme: its properties and its keys.
    OldBucket(Bucket),
    /// The properties of a bucket.
    Props(Bucket),
    /// The keys of a bucket.
    Keys(Bucket),
    /// An object.
    Object(Bucket, Vec<u8>),
    /// The preference list of an object.
    Preflist(Bucket, Vec<u8>),
    /// A counter of Riak 1.4.
    Counter(Bucket, Vec<u8>),
    /// A walk along the links of an object.
    Walk(Bucket, Vec<u8>, Vec<Step>),
    /// A query of the index with this name, with one term or two.
    Index(Bucket, String, Vec<Vec<u8>>),
    /// An object with a data type, or a new one.
    Datatype(Bucket, Option<Vec<u8>>),
    /// MapReduce jobs.
    MapReduce,
    /// A Riak feature that is not implemented yet.
    Missing(&'static str),
    /// An unknown path.
    Nowhere,
}

impl Target {
    /// Parses a raw request path.
    pub(super) fn of(path: &str) -> Result<Self, Fault> {
        // For short texts, a list of characters is found faster than one character.
        let mut raw: Vec<&str> = path.split(['/']).skip(1).collect();
        if raw.len() > 1 && raw.last() == Some(&"") {
            raw.pop();
        }

        match raw.as_slice() {
            ["buckets"] | ["riak"] => Ok(Self::Buckets(DEFAULT_TYPE.to_owned())),
            ["buckets", bucket, rest @ ..] => {
                Self::within(Scheme::Buckets, DEFAULT_TYPE.to_owned(), bucket, rest)
            }
            ["mapred"] => Ok(Self::MapReduce),
            ["types", of, "props"] => Ok(Self::TypeProps(text(of)?)),
            ["types", of, "buckets"] => Ok(Self::Buckets(text(of)?)),
            ["types", of, "buckets", bucket, rest @ ..] => {
                Self::within(Scheme::Types, text(of)?, bucket, rest)
            }
            ["riak", bucket, rest @ ..] => {
                let bucket = Bucket {
                    scheme: Scheme::Old,
                    bucket_type: DEFAULT_TYPE.to_owned(),
                    name: decode(bucket)?,
                };
                Ok(match rest {
                    [] => Self::OldBucket(bucket),
                    [key] => Self::Object(bucket, decode(key)?),
                    [key, steps @ ..] => Self::walk(bucket, key, steps)?,
                })
            }
            _ => Ok(Self::Nowhere),
        }
    }

    fn within(scheme: Scheme, bucket_type: String, bucket: &str, rest: &[&str]) -> Result<Self, Fault> {
        let bucket = Bucket { scheme, bucket_type, name: decode(bucket)? };
        Ok(match rest {
            ["props"] => Self::Props(bucket),
            ["keys"] => Self::Keys(bucket),
            ["keys", key] => Self::Object(bucket, decode(key)?),
            ["keys", key, "preflist"] => Self::Preflist(bucket, decode(key)?),
            // Links carry no bucket type.
            ["keys", _, _, ..] if scheme == Scheme::Types => Self::Missing("link walking in bucket types"),
            ["keys", key, steps @ ..] => Self::walk(bucket, key, steps)?,
            ["counters", key] => Self::Counter(bucket, decode(key)?),
            ["index", index, terms @ ..] if terms.len() <= 2 => Self::Index(
                bucket,
                text(index)?,
                terms.iter().map(|term| decode(term)).collect::<Result<_, _>>()?,
            ),
            ["datatypes"] => Self::Datatype(bucket, None),
            ["datatypes", key] => Self::Datatype(bucket, Some(decode(key)?)),
            _ => Self::Nowhere,
        })
    }

    fn walk(bucket: Bucket, key: &str, steps: &[&str]) -> Result<Self, Fault> {
        let steps = steps.iter().map(|raw| Step::of(raw)).collect::<Result<_, _>>()?;
        Ok(Self::Walk(bucket, decode(key)?, steps))
    }
}

impl Bucket {
    /// The path of the bucket.
    pub(super) fn path(&self) -> String {
        let name = encode(&self.name);
        match self.scheme {
            Scheme::Old => ["/riak/", &name].concat(),
            Scheme::Buckets => ["/buckets/", &name].concat(),
            Scheme::Types => format!("/types/{}/buckets/{name}", encode(self.bucket_type.as_bytes())),
        }
    }

    /// The path of an object in the bucket.
    pub(super) fn object_path(&self, key: &[u8]) -> String {
        let keys = if self.scheme == Scheme::Old { "" } else { "/keys" };
        format!("{}{keys}/{}", self.path(), encode(key))
    }
}

fn text(raw: &str) -> Result<String, Fault> {
    String::from_utf8(decode(raw)?)
        .map_err(|_| Fault::bad_request("the bucket type or index in the path is not UTF-8"))
}

/// Percent-decodes a path segment.
pub(super) fn decode(raw: &str) -> Result<Vec<u8>, Fault> {
    if !raw.bytes().any(|byte| byte == b'%' || byte == b'+') {
        return Ok(raw.into());
    }
    percent::is_valid(raw).then(|| decode_leniently(raw)).ok_or_else(|| {
        Fault::bad_request("the path has a '%' that is not followed by two hexadecimal digits")
    })
}

/// Percent-decodes a text but keeps a `%` that starts no valid escape, as occurs in links from clients.
pub(super) fn decode_leniently(raw: &str) -> Vec<u8> {
    percent::decode(raw, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn bucket(scheme: Scheme, bucket_type: &str, name: &str) -> Bucket {
        Bucket { scheme, bucket_type: bucket_type.to_owned(), name: name.as_bytes().to_vec() }
    }

    fn step(bucket: Option<&str>, tag: Option<&str>, keep: Option<bool>) -> Step {
        let bytes = |text: Option<&str>| text.map(|text| text.as_bytes().to_vec());
        Step { bucket: bytes(bucket), tag: bytes(tag), keep }
    }

    #[test]
    fn an_invalid_step_is_refused() {
        for step in ["x", "a,b", "a,b,2", "a,b,1,", "a,b,", "%zz,_,_", "preflists"] {
            let refused = Target::of(&format!("/buckets/b/keys/k/{step}")).unwrap_err();
            assert_eq!(refused.status.as_u16(), 400, "{step}");
        }
    }

    #[test]
    fn paths_of_each_scheme_are_parsed() {
        let plain = || bucket(Scheme::Buckets, "default", "b");
        let typed = || bucket(Scheme::Types, "t", "b");
        let old = || bucket(Scheme::Old, "default", "b");
        let key = || b"k".to_vec();
        for (path, target) in [
            ("/buckets", Target::Buckets("default".into())),
            ("/buckets/", Target::Buckets("default".into())),
            ("/buckets/b/props", Target::Props(plain())),
            ("/buckets/b/keys", Target::Keys(plain())),
            ("/buckets/b/keys/", Target::Keys(plain())),
            ("/buckets/b/keys/k", Target::Object(plain(), key())),
            ("/buckets/b/keys/k/preflist", Target::Preflist(plain(), key())),
            (
                "/buckets/b/keys/k/b2,_,1",
                Target::Walk(plain(), key(), vec![step(Some("b2"), None, Some(true))]),
            ),
            (
                "/buckets/b/keys/k/b%2C2,%5F,0",
                Target::Walk(plain(), key(), vec![step(Some("b,2"), None, Some(false))]),
            ),
            ("/types/t/buckets/b/keys/k/_,_,_", Target::Missing("link walking in bucket types")),
            ("/buckets/b/counters/k", Target::Counter(plain(), key())),
            ("/buckets/b/index/f_int/1", Target::Index(plain(), "f_int".into(), vec![b"1".to_vec()])),
            ("/buckets/b", Target::Nowhere),
            ("/types/t/props", Target::TypeProps("t".into())),
            ("/types/t/buckets", Target::Buckets("t".into())),
            ("/types/t/buckets/b/keys/k", Target::Object(typed(), key())),
            ("/types/t/buckets/b/datatypes/k", Target::Datatype(typed(), Some(key()))),
            ("/types/t", Target::Nowhere),
            ("/riak", Target::Buckets("default".into())),
            ("/riak/b", Target::OldBucket(old())),
            ("/riak/b/k", Target::Object(old(), key())),
            (
                "/riak/b/k/_,t+u,_/_%2Ct%2C1",
                Target::Walk(
                    old(),
                    key(),
                    vec![step(None, Some("t u"), None), step(None, Some("t"), Some(true))],
                ),
            ),
            ("/", Target::Nowhere),
        ] {
            assert_eq!(Target::of(path).unwrap(), target, "{path}");
        }
    }

    #[test]
    fn names_are_decoded_as_bytes_and_a_plus_is_a_space() {
        let target = Target::of("/buckets/a%2Fb/keys/c+d%ff%2B").unwrap();
        assert_eq!(target, Target::Object(bucket(Scheme::Buckets, "default", "a/b"), b"c d\xff+".to_vec()));
        for path in ["/buckets/%/keys/k", "/buckets/b/keys/%4", "/buckets/b/keys/%zz", "/types/%ff/props"] {
            assert!(Target::of(path).is_err(), "{path}");
        }
        assert_eq!(decode_leniently("tag%20%^&*%"), b"tag %^&*%");
    }

    #[test]
    fn paths_are_built_in_the_scheme_of_the_request() {
        let path = |scheme| bucket(scheme, "t u", "b/c").object_path(b"k \xff");
        assert_eq!(path(Scheme::Types), "/types/t%20u/buckets/b%2Fc/keys/k%20%FF");
        assert_eq!(path(Scheme::Buckets), "/buckets/b%2Fc/keys/k%20%FF");
        assert_eq!(path(Scheme::Old), "/riak/b%2Fc/k%20%FF");
    }

    proptest! {
        #[test]
        fn percent_encoding_round_trips(bytes: Vec<u8>) {
            prop_assert_eq!(decode(&encode(&bytes)).unwrap(), bytes.clone());
            prop_assert_eq!(decode_leniently(&encode(&bytes)), bytes);
        }

        #[test]
        fn path_parsing_never_panics(path in "(/(buckets|types|riak|keys|%[0-9a-f]{0,2}|.{0,6}))*") {
            let _ = Target::of(&path);
            let _ = decode_leniently(&path);
        }
    }
}
