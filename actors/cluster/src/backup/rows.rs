//! Keys with encoded items, as they are sent and stored for a backup. A row has the length of its key in four bytes,
//! the key, and the same for its value. Numbers are big-endian.

use bytes::{Buf, Bytes};

/// Appends a row.
pub fn put(rows: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        debug_assert!(u32::try_from(part.len()).is_ok(), "keys and items have limits");
        rows.extend((part.len() as u32).to_be_bytes());
        rows.extend(part);
    }
}

/// Removes the first row, and returns its key and value; `None` if the bytes end within it.
pub fn take(rows: &mut Bytes) -> Option<(Bytes, Bytes)> {
    let mut part = || {
        let length = rows.try_get_u32().ok()? as usize;
        (length <= rows.len()).then(|| rows.split_to(length))
    };
    Some((part()?, part()?))
}

/// The values of all rows; `None` if the bytes are no rows.
pub fn values(mut rows: Bytes) -> Option<Vec<Bytes>> {
    let mut values = Vec::new();
    while !rows.is_empty() {
        values.push(take(&mut rows)?.1);
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_row_is_refused() {
        let mut rows = Vec::new();
        put(&mut rows, b"key", b"value");
        assert_eq!(values(rows.clone().into()), Some(vec!["value".into()]));
        assert!((1..rows.len()).all(|length| values(rows[..length].to_vec().into()).is_none()));
    }
}
