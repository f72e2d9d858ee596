//! Two releases of a board with cards, for tests/visitors. `LEDGER_BUNDLE` names the folder of its page.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The author and the text.
type Card = (String, String);

fn visitor(context: &Context) -> String {
    context.visitor().map(|visitor| visitor.id().to_owned()).unwrap_or_default()
}

macro_rules! board {
    ($name:ident, $($methods:tt)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            /// With the id of the last event before each one has joined.
            members: Map<String, u64>,
            cards: Vec<Card>,
        }

        #[ringwork::entity("boards", events(type = String, allow = is_member))]
        impl $name {
            #[route(allow = visitors)]
            fn join(&mut self, context: &Context) {
                if !self.is_member(context) {
                    self.members.insert(visitor(context), context.last_event_id());
                }
            }

            #[route(allow = is_member)]
            fn remove(&mut self, member: String) {
                self.members.remove(&member);
            }

            #[route(allow = is_member)]
            fn add(&mut self, context: &mut Context, text: String) -> usize {
                context.publish(&text);
                self.cards.push((visitor(context), text));
                self.cards.len()
            }

            /// It takes and returns any amount of text.
            #[route(allow = visitors)]
            fn repeat(&self, text: String, times: usize) -> String {
                text.repeat(times)
            }

            #[route(allow = is_member)]
            fn close(&mut self, context: &mut Context) {
                context.publish("closed");
                context.delete();
            }

            $($methods)*
        }

        impl $name {
            fn is_member(&self, context: &Context) -> bool {
                let joined_after = self.members.get(&visitor(context));
                joined_after.is_some_and(|id| id <= context.last_event_id())
            }
        }
    };
}

board! {
    FirstBoard,
    #[route(allow = is_member)]
    fn cards(&self) -> Vec<Card> {
        self.cards.clone()
    }
}

board! {
    SecondBoard,
    #[route(allow = is_member)]
    fn cards(&self, skip: Option<usize>) -> Vec<Card> {
        self.cards.iter().skip(skip.unwrap_or(0)).cloned().collect()
    }

    #[route(allow = is_member)]
    fn count(&self) -> usize {
        self.cards.len()
    }

    #[route(allow = is_member)]
    fn shout(&mut self, context: &mut Context, text: String) -> usize {
        self.add(context, text.to_uppercase())
    }
}

fn read_folder(folder: &Path, prefix: &str) -> std::io::Result<Vec<(&'static str, &'static [u8])>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().display());
        if entry.path().is_dir() {
            files.extend(read_folder(&entry.path(), &format!("{name}/"))?);
        } else {
            files.push((&*name.leak(), &*std::fs::read(entry.path())?.leak()));
        }
    }
    Ok(files)
}

pub(crate) fn add(modules: Modules, version: &str) -> Modules {
    let bundle =
        std::env::var("LEDGER_BUNDLE").map_or(Ok(Vec::new()), |folder| read_folder(folder.as_ref(), ""));
    let length = async |body: web::Bytes| body.len().to_string();
    let modules = modules
        .single_page_app("/", &bundle.unwrap_or_else(|error| panic!("LEDGER_BUNDLE: {error}")))
        .public_route("POST /upload", length)
        .public_route("POST /json", async |text: web::Json<String>| text.len().to_string())
        .public_route("POST /webhook", async |user: LoggedIn| web::Json(user.name().map(str::to_owned)))
        .visitor_route("GET /me", async |visitor: Visitor| visitor.id().to_owned())
        .routes(move |app| _ = app.route("/closed/upload", web::post().to(length)));

    if version == "first-board" { modules.entity::<FirstBoard>() } else { modules.entity::<SecondBoard>() }
}
