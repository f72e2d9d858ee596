//! The answer for one public file: caching, compression and ranges.

use super::names;
use actix_web::body::SizedStream;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, AcceptEncoding, Encoding, Header, Quality, Range};
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt, stream};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use zlib_rs::{DeflateConfig, ReturnCode};

const COMPRESSED_BYTES_MIN: usize = 512;
/// The HTTP library copies what it gets, so a client that reads slowly would hold a whole file.
const PIECE_BYTES: usize = 16 * 1024;

/// By their paths.
pub(super) type Files = BTreeMap<String, Arc<File>>;

pub(super) struct File {
    pub(super) content: Bytes,
    pub(super) hash: u128,
    media_type: String,
    is_immutable: bool,
    /// It is made once, when the first client wants it.
    gzip: Shared<BoxFuture<'static, Option<Bytes>>>,
}

/// In zlib, 15 is the largest window, and adding 16 asks for the header and the trailer of gzip.
const GZIP_WINDOW_BITS: i32 = 15 + 16;

/// `None` if compression gains nothing.
async fn gzip(content: Bytes, media_type: &str) -> Option<Bytes> {
    let is_compressible = ["text/", "script", "json", "xml", "wasm", "ttf", "sfnt", "icon"]
        .iter()
        .any(|part| media_type.contains(part));
    if !is_compressible || content.len() < COMPRESSED_BYTES_MIN {
        return None;
    }

    let compressed = tokio::task::spawn_blocking(move || {
        // A result that does not fit is no gain.
        let mut room = vec![0; content.len() - 1];
        let config = DeflateConfig { window_bits: GZIP_WINDOW_BITS, ..DeflateConfig::default() };
        let (compressed, status) = zlib_rs::compress_slice(&mut room, &content, config);
        (status == ReturnCode::Ok).then(|| compressed.to_vec())
    });
    compressed.await.ok()?.map(Bytes::from)
}

fn accepts(request: &HttpRequest, encoding: &Encoding) -> bool {
    let Ok(accepted) = AcceptEncoding::parse(request) else { return false };
    accepted.iter().any(|it| it.item.item() == Some(encoding) && it.quality > Quality::ZERO)
}

impl File {
    pub(super) fn new(path: &str, content: Bytes) -> Arc<Self> {
        let guessed = mime_guess::from_path(path).first_raw().unwrap_or("application/octet-stream");
        let is_utf8 = guessed.starts_with("text/") && std::str::from_utf8(&content).is_ok();
        Arc::new(Self {
            hash: xxhash_rust::xxh3::xxh3_128(&content),
            media_type: format!("{guessed}{}", if is_utf8 { "; charset=utf-8" } else { "" }),
            is_immutable: names::has_hash(path),
            gzip: gzip(content.clone(), guessed).boxed().shared(),
            content,
        })
    }

    /// A range counts in the plain content, so its answer is never compressed.
    async fn compressed(
        &self,
        request: &HttpRequest,
        brotli: Option<&Arc<Self>>,
    ) -> Option<(&'static str, Bytes)> {
        match brotli {
            _ if request.headers().contains_key(header::RANGE) => None,
            Some(file) if accepts(request, &Encoding::brotli()) => Some(("br", file.content.clone())),
            _ if accepts(request, &Encoding::gzip()) => Some(("gzip", self.gzip.clone().await?)),
            _ => None,
        }
    }

    /// `brotli` is the same file as the bundler has compressed it.
    pub(super) async fn answer(&self, request: &HttpRequest, brotli: Option<&Arc<Self>>) -> HttpResponse {
        let compressed = self.compressed(request, brotli).await;
        let etag = format!("\"{:x}\"", self.hash);
        let caching = if self.is_immutable { "public, max-age=31536000, immutable" } else { "no-cache" };

        let mut answer = HttpResponse::Ok();
        answer
            .insert_header((
                header::ETAG,
                if compressed.is_some() { format!("W/{etag}") } else { etag.clone() },
            ))
            .insert_header((header::CACHE_CONTROL, caching))
            .insert_header((header::VARY, "accept-encoding"))
            .insert_header((header::ACCEPT_RANGES, "bytes"))
            .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
            .insert_header((header::X_FRAME_OPTIONS, "SAMEORIGIN"));

        let mut known =
            request.headers().get_all(header::IF_NONE_MATCH).filter_map(|tags| tags.to_str().ok());
        if known.any(|tags| tags == "*" || tags.contains(&etag)) {
            return answer.status(StatusCode::NOT_MODIFIED).finish();
        }

        // HTTP allows the whole file as the answer to several ranges.
        let is_unchanged = request.headers().get(header::IF_RANGE).is_none_or(|tag| *tag == etag);
        let content = match (compressed, Range::parse(request)) {
            (Some((encoding, content)), _) => {
                answer.insert_header((header::CONTENT_ENCODING, encoding));
                content
            }
            (None, Ok(Range::Bytes(ranges))) if ranges.len() == 1 && is_unchanged => {
                let length = self.content.len() as u64;
                let Some((first, last)) = ranges[0].to_satisfiable_range(length) else {
                    return HttpResponse::RangeNotSatisfiable()
                        .insert_header((header::CONTENT_RANGE, format!("bytes */{length}")))
                        .finish();
                };
                answer.status(StatusCode::PARTIAL_CONTENT);
                answer.insert_header((header::CONTENT_RANGE, format!("bytes {first}-{last}/{length}")));
                self.content.slice(first as usize..=last as usize)
            }
            (None, _) => self.content.clone(),
        };

        let length = content.len();
        let piece_at =
            move |start| Ok::<_, Infallible>(content.slice(start..length.min(start + PIECE_BYTES)));
        let pieces = stream::iter((0..length).step_by(PIECE_BYTES).map(piece_at));
        answer.content_type(&*self.media_type).body(SizedStream::new(length as u64, pieces))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zlib_rs::InflateConfig;

    #[tokio::test]
    async fn text_is_compressed_unless_that_gains_nothing() {
        let text = Bytes::from("ringwork ".repeat(1000));
        let compressed = gzip(text.clone(), "text/plain").await.unwrap();
        assert!(compressed.starts_with(&[0x1f, 0x8b]) && compressed.len() < 100);

        let mut room = vec![0; text.len()];
        let config = InflateConfig { window_bits: GZIP_WINDOW_BITS };
        assert_eq!(zlib_rs::decompress_slice(&mut room, &compressed, config).0, &text[..]);

        let noise =
            (0..1000_u64).flat_map(|number| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()).to_le_bytes());
        assert_eq!(gzip(noise.collect(), "text/plain").await, None);
    }
}
