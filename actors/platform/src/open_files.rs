//! The number of files that this process may open, and how they are divided. The store and the connections to other
//! nodes have priority: an engine that cannot open a file fails permanently, while a client can wait.

/// Number of files that are not available for client connections, if the system allows enough. The engine keeps up to
/// `TABLES_MAX` tables open. The rest is for merging tables, for journals, and for the connections to other nodes.
pub const RESERVED: usize = 2048;
/// Maximum number of tables that the engine keeps open. With fewer, tables have to be opened more often.
const TABLES_MAX: usize = 900;
const TABLES_MIN: usize = 16;

/// The number of files that the system allows now.
pub fn allowed() -> usize {
    rlimit::Resource::NOFILE.get().map_or(1024, |(soft, _)| usize::try_from(soft).unwrap_or(usize::MAX))
}

/// Raises the limit of the system to what this many connections need. Returns the limit afterwards.
pub fn raise_for(connections: usize) -> std::io::Result<usize> {
    let allowed = rlimit::increase_nofile_limit(connections.saturating_add(RESERVED) as u64)?;
    Ok(usize::try_from(allowed).unwrap_or(usize::MAX))
}

/// The number of connections that clients may have, at most `wanted`.
pub fn for_connections(allowed: usize, wanted: usize) -> usize {
    wanted.min(allowed - RESERVED.min(allowed / 2)).max(1)
}

/// The number of tables that the engine may keep open.
pub fn for_tables(allowed: usize) -> usize {
    (allowed / 5).clamp(TABLES_MIN, TABLES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_is_allowed_connections_leave_the_store_its_files() {
        for allowed in [64, 256, 1024, 4096, 18_432, 1 << 20, usize::MAX] {
            let connections = for_connections(allowed, 16_384);
            let left = allowed - connections;
            assert!(left >= RESERVED.min(allowed / 2), "{allowed}");
            assert!(
                left >= 2 * for_tables(allowed),
                "{allowed}: half of the rest is for merging and for nodes"
            );
        }
        assert_eq!((for_connections(1024, 16_384), for_tables(1024)), (512, 204));
        assert_eq!((for_connections(16_384 + RESERVED, 16_384), for_tables(18_432)), (16_384, 900));
        assert_eq!(for_connections(1 << 20, 20), 20);
    }
}
