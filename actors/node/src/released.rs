//! The paths that releases up to 8d0a28a1 have promised, for items that are now in the inner crates. Nothing is added
//! here: our own crates import from the inner crates, and what users need goes into the documented modules.

#![allow(missing_docs, deprecated)]

pub mod command {

    pub mod access {
        pub use ringwork_server::command::access::{
            CERTIFICATES_VARIABLE, LOGIN_VARIABLE, authorization, encryption,
        };
    }

    pub mod client {
        pub use ringwork_server::command::client::{
            Answer, CliError, DEFAULT_NODE_URL, NODE_VARIABLE, NodeArguments, NodeClient, NodeStream,
            NodeUrl, conclude, explanation, json_line, percent_encode, printable, query_string, write_line,
        };
    }

    pub mod lifeline {
        pub use ringwork_server::command::lifeline::{LIFELINE_FLAG, Lifeline};
    }

    pub mod progress {
        pub use ringwork_server::command::progress::Progress;
    }

    pub mod source {
        pub use ringwork_server::command::source::{STANDARD_INPUT, read, read_text};
    }

    pub mod table {
        pub use ringwork_server::command::table::{Align, Table, bytes, counted, in_words, percent};
    }
}

pub mod config {
    pub use ringwork_cli::config::{ConfigCommand, ConfigCommandError, run};
}

pub mod dev {
    pub use ringwork_cli::dev::{DevArguments, LIFELINE_FLAG, Lifeline, run, run_closed};
}

pub mod front {
    pub use ringwork_http::front::{
        AnswerBudget, AppState, Door, Http2Routes, InFlightLimit, Metric, ModuleStates, Problem, SwitchedOff,
        admit, not_found, nowhere, only_get, only_post, read_requests_in_pieces, serve_stream,
    };

    pub mod access {
        pub use ringwork_http::front::access::{Caller, allows, require};
    }

    pub mod audit {
        pub use ringwork_http::front::audit::{log_as, note_body};
    }

    pub mod batch {
        pub use ringwork_http::front::batch::{BODY_BYTES_MAX, ENTRIES_MAX, entries, read};
    }

    pub mod budget {
        pub use ringwork_http::front::budget::{AnswerBudget, HeldAnswer, Reserved};
    }

    pub mod changes {
        pub use ringwork_http::front::changes::{answer, needed, nothing, optional};
    }

    pub mod event_stream {
        pub use ringwork_http::front::event_stream::{ROUTE_NAME, is_asked_for, put_off};
    }

    pub mod input {
        pub use ringwork_http::front::input::{
            IDEMPOTENCY_KEY_BYTES_MAX, QUORUM_PARAMETERS, Query, body, body_with_room, checked_key,
            foreign_encoding, header, idempotency_key, json, pairs, path_segment, same_origin, without_bom,
            without_mark,
        };
    }

    pub mod openapi {
        pub use ringwork_http::front::openapi::{Api, Described, Extended, Operation, number, text};
    }

    pub mod overlap {
        pub use ringwork_http::front::overlap::Overlap;
    }

    pub mod problem {
        pub use ringwork_http::front::problem::{OUTCOME, Problem, quoted};
    }

    pub mod session {
        pub use ringwork_http::front::session::{Admitted, Outcome, Serve, Session};
    }
}

pub mod operate {
    pub use ringwork_server::operate::routes;

    pub mod backup {
        pub use ringwork_server::operate::backup::{
            Exporter, ImportRequest, Lookup, Portable, RecoveredPart, Restorable, Selection, joined,
        };
    }

    pub mod certificate {
        pub use ringwork_cli::operate::certificate::{CertificateArguments, run};
    }

    pub mod cluster {
        pub use ringwork_cli::operate::cluster::{
            ClusterArguments, ClusterCommand, DownArguments, ForceRemoveArguments, ForceReplaceArguments,
            JoinArguments, LeaveArguments, LocationArguments, PairArguments, ReplaceArguments, run,
        };
    }

    pub mod handoff {
        pub use ringwork_cli::operate::handoff::{
            HandoffArguments, HandoffCommand, LimitArguments, RepairArguments, StatusArguments, run,
        };
    }

    pub mod repair {
        pub use ringwork_cli::operate::repair::{RepairArguments, run};
    }

    pub mod replication {
        pub use ringwork_server::operate::replication::{Linkable, renderer};
    }

    pub mod ring {
        pub use ringwork_cli::operate::ring::{
            PartitionsArguments, PreflistArguments, RingArguments, RingCommand, run,
        };

        pub mod simulate {
            pub use ringwork_cli::operate::ring::simulate::{SimulateArguments, run};
        }
    }

    pub mod setting {
        pub use ringwork_cli::operate::setting::{
            GetArguments, SetArguments, UnsetArguments, get, set, unset,
        };
    }

    pub mod status {
        pub use ringwork_cli::operate::status::{StatusArguments, WaitArguments, WaitFor, status, wait};
    }

    pub mod user {
        pub use ringwork_cli::operate::user::{UserArguments, run};
    }
}

pub mod percent {
    pub use ringwork_http::percent::{decode, encode, is_valid};
}

pub mod security {
    pub use ringwork_http::security::{
        AccessRequest, Decision, Denied, Login, PasswordCheck, SECURITY_REQUIRED, Security,
        has_administrator, read_login_only,
    };

    pub mod account {
        pub use ringwork_http::security::account::{
            ADMINISTRATOR, ANY, Account, Accounts, Grant, ROLE_PREFIX, check_name, parse_thing,
        };
    }

    pub mod password {
        pub use ringwork_http::security::password::{
            PASSWORD_BYTES_MAX, PASSWORD_BYTES_MIN, TOKEN_PREFIX, hash, random, token, token_hash,
        };
    }

    pub mod permission {
        pub use ringwork_http::security::permission::{Classify, Needed, Permissions, Route, encode, parse};
    }
}

pub mod start {
    pub use ringwork_cli::start::{SettingsArguments, StartArguments, end, run};
}

// It has `ChatState` whenever the program has chat.
pub use ringwork_http::compat;
