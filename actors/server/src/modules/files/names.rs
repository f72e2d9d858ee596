//! What the name of a file says about it.

const HASH_CHARACTERS_MIN: usize = 8;
/// Where Vite, Astro and SvelteKit put their output.
const BUNDLE_FOLDERS: [&str; 3] = ["/assets/", "/_astro/", "/immutable/"];

/// Whether a page breaks without this file.
pub(super) fn is_code(path: &str) -> bool {
    [".js", ".mjs", ".css", ".wasm"].iter().any(|extension| path.ends_with(extension))
}

/// Whether a bundler has put a hash of the content into the name. Browsers keep such a file for a year, so in any doubt
/// it is none: that costs only a request.
pub(super) fn has_hash(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let Some((stem, _)) = name.rsplit_once('.').filter(|(_, extension)| *extension != "html") else {
        return false;
    };

    let is_in_bundle_folder = BUNDLE_FOLDERS.iter().any(|folder| path.contains(folder));
    let may_be_generated = is_in_bundle_folder || is_code(path) || path.contains("/static/media/");
    may_be_generated && stem.split(['.', '-']).skip(1).any(is_hexadecimal_hash)
        || is_in_bundle_folder && ends_with_base64_hash(stem.as_bytes(), is_code(path))
}

/// Whether a page may need this file although its own release has been replaced.
pub(super) fn is_of_bundle(path: &str) -> bool {
    is_code(path) || has_hash(path)
}

/// A date is none.
fn is_hexadecimal_hash(part: &str) -> bool {
    part.len() >= HASH_CHARACTERS_MIN
        && part.bytes().all(|byte| byte.is_ascii_hexdigit())
        && !part.bytes().all(|byte| byte.is_ascii_digit())
}

/// People name pictures and fonts with words such as `SemiBold` or `IMG_0042`, so those need more signs of randomness.
fn ends_with_base64_hash(stem: &[u8], is_code: bool) -> bool {
    let Some(([.., b'-' | b'.'], hash)) = stem.split_last_chunk::<HASH_CHARACTERS_MIN>() else {
        return false;
    };
    let is_base64 = hash.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));

    let inner_capitals = hash[1..].iter().filter(|byte| byte.is_ascii_uppercase()).count();
    let has_inner_digit =
        hash.windows(2).any(|pair| pair[0].is_ascii_digit() && pair[1].is_ascii_alphabetic());
    let signs = inner_capitals + usize::from(has_inner_digit && hash.iter().any(u8::is_ascii_uppercase));
    let mut words = hash.split(u8::is_ascii_uppercase);
    let is_camel_case = words.all(|word| word.len() >= 2 && word.iter().all(u8::is_ascii_lowercase));
    let has_year = hash.windows(4).any(|part| part.iter().all(u8::is_ascii_digit));

    is_base64
        && !is_camel_case
        && !has_year
        && if is_code { signs >= 1 } else { signs >= 2 && hash.iter().any(u8::is_ascii_lowercase) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_of_bundlers_are_told_from_words() {
        for hashed in [
            "/assets/index-DiwrgTda.css",
            "/assets/a-B-x_3kqz.js",
            "/app/assets/react-CHdo91hT.svg",
            "/static/js/main.3f2a91bc.chunk.js",
        ] {
            assert!(has_hash(hashed), "{hashed}");
        }
        for plain in [
            "/index.html",
            "/assets/app-darkMode.css",
            "/assets/icon-download.svg",
            "/assets/Inter-SemiBold.woff2",
            "/assets/app-Settings.js",
            "/assets/logo-1024x768.png",
            "/assets/a-IMG_0042.jpg",
            "/app-20270102.js",
            "/assets/terms-2024Q1v2.pdf",
            "/user-3f2a91bc.json",
            "/assets/ääää.js",
        ] {
            assert!(!has_hash(plain), "{plain}");
        }
    }
}
