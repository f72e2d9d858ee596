//! `GET /admin/programs`: which members run which version of a user's program. It asks the members, so it is apart
//! from the routes of status, which answer at once.

pub mod screen;

use super::overview::{Report, reports_of_members};
use crate::modules::ProgramIdentity;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, changes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The path of the route.
pub const PROGRAMS: &str = "/admin/programs";

/// What the members run. Those that do not answer are left out.
#[derive(Serialize, JsonSchema)]
pub(super) struct Programs {
    /// Empty if the asked node has no program name, as `ringwork` itself.
    programs: Vec<RunningProgram>,
}

/// One version of a program, and the members that run it.
#[derive(Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RunningProgram {
    /// Null for `ringwork` itself, and for a program that is built with an earlier release.
    pub program: Option<ProgramIdentity>,
    /// The version of ringwork that it is built with.
    pub ringwork: String,
    /// The names of the members.
    pub nodes: Vec<String>,
}

impl RunningProgram {
    /// Groups members by what they run.
    pub fn all_in(reports: &BTreeMap<String, Report>) -> Vec<Self> {
        let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (name, report) in reports {
            groups.entry((report.program.clone(), report.version.clone())).or_default().push(name.clone());
        }

        groups.into_iter().map(|((program, ringwork), nodes)| Self { program, ringwork, nodes }).collect()
    }
}

/// The program of this node, if it is a user's.
pub(super) fn own(state: &AppState) -> Option<ProgramIdentity> {
    state.module::<ProgramIdentity>().ok().cloned()
}

/// Whether the members may run different versions: they say so, or one does not answer.
#[doc(hidden)]
pub async fn differ(state: &AppState) -> bool {
    let reports = reports_of_members(state).await;
    let member_count = state.core.ring.load().state().members().count();
    reports.len() < member_count || RunningProgram::all_in(&reports).len() > 1
}

pub(super) async fn answer(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    if let Err(problem) = Query::parse_only(&request, &[]) {
        return problem.response();
    }

    let programs = match own(&state) {
        Some(_) => RunningProgram::all_in(&reports_of_members(&state).await),
        None => Vec::new(),
    };
    changes::answer(Ok(Programs { programs }))
}
