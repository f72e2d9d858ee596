//! The version of the time zone database that is compiled into the program. `status` shows it, and `doctor` compares
//! those of the members.

/// The IANA version, such as `2026f`, for [`declare!`](crate::declare). Each module that uses time zones declares it.
pub struct TimeZonesVersion(pub &'static str);

inventory::collect!(TimeZonesVersion);

/// Returns `None` if no module uses time zones. All modules get them from one crate, so any declaration will do.
pub(super) fn version() -> Option<&'static str> {
    inventory::iter::<TimeZonesVersion>.into_iter().next().map(|declared| declared.0)
}
