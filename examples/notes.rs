//! Notes that people keep, on all nodes: the module that docs/items.md builds, and that `ringwork new` begins with.

use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// A note, as it is stored. `cargo test` checks that its fields can be joined.
#[derive(Clone, PartialEq, Debug, Item)]
pub(crate) struct Note {
    /// Places the note: all notes of a user are on the same nodes.
    #[item(key)]
    user: String,
    /// Tells the notes of a user apart.
    #[item(id)]
    name: String,
    /// The text that was written last.
    text: Latest<String>,
    /// How often it was written.
    edits: Counter,
    /// When it expires, in milliseconds since 1970; 0 is never.
    #[item(expires)]
    until_ms: Max<u64>,
}

/// Writes a note.
#[derive(Serialize, Deserialize)]
pub(crate) struct Write {
    name: String,
    text: String,
    keep_ms: Option<u64>,
}

pub(crate) struct Notes;

impl ItemModule for Notes {
    const SERVICE: &'static str = "notes";
    type Item = Note;
    const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Write>()];
}

impl Command<Notes> for Write {
    const NAME: &'static str = "write";
    /// How often the note was written.
    type Reply = u64;

    fn run(self, items: &mut SavedItems<Notes>) -> Result<u64, ItemsError> {
        let mut note = items.load(self.name)?;
        items.set(&mut note.text, self.text);
        note.edits.add(items.replica_id(), 1);
        if let Some(keep_ms) = self.keep_ms {
            note.until_ms.raise(items.now_ms().saturating_add(keep_ms));
        }
        Ok(items.save(note)?.edits.total())
    }
}

type Answer = Result<HttpResponse, Problem>;

/// What `PUT` may say beside the text.
#[derive(Deserialize)]
struct Keep {
    seconds: Option<u64>,
}

async fn write(
    notes: Calls<Notes>,
    path: web::Path<(String, String)>,
    keep: web::Query<Keep>,
    text: String,
) -> Answer {
    let (user, name) = path.into_inner();
    let keep_ms = keep.seconds.map(|seconds| seconds.saturating_mul(1000));
    let edits = notes.at(user).run(Write { name, text, keep_ms }).await?;
    Ok(HttpResponse::Ok().json(json!({ "edits": edits })))
}

async fn read(notes: Calls<Notes>, path: web::Path<(String, String)>) -> Answer {
    let (user, name) = path.into_inner();
    let note = notes.at(user).get(name).await?;
    let note = note.ok_or(Problem::not_found("unknown-note", "there is no note of this name"))?;
    Ok(HttpResponse::Ok().json(json!({ "text": note.text.value(), "edits": note.edits.total() })))
}

async fn remove(notes: Calls<Notes>, path: web::Path<(String, String)>) -> Answer {
    let (user, name) = path.into_inner();
    notes.at(user).remove(name).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// A page of up to 100 notes. The next page is `?after=` with the last name of this one.
async fn list(notes: Calls<Notes>, user: web::Path<String>, page: web::Query<Page>) -> Answer {
    let page = notes.at(user.into_inner()).list(page.into_inner().after, 100).await?;
    let names: Vec<String> = page.into_iter().map(|note| note.name).collect();
    Ok(HttpResponse::Ok().json(json!({ "notes": names })))
}

#[derive(Deserialize)]
struct Page {
    after: Option<String>,
}

fn routes(app: &mut web::ServiceConfig) {
    app.route("/notes/{user}", web::get().to(list));
    app.route("/notes/{user}/{name}", web::put().to(write));
    app.route("/notes/{user}/{name}", web::get().to(read));
    app.route("/notes/{user}/{name}", web::delete().to(remove));
}

fn main() -> std::process::ExitCode {
    ringwork::program::run(Modules::default().items::<Notes>(routes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork::modules::Service;
    use ringwork::testing::{call, check_format, check_module, harness, run};
    use ringwork_sim::{
        Client, Ended, Observed, Operations, Workload, check_contention, check_history, simulate,
    };
    use std::cell::Cell;
    use std::rc::Rc;

    fn write(name: &str, text: &str) -> Write {
        Write { name: name.to_owned(), text: text.to_owned(), keep_ms: None }
    }

    /// One replica, without a node.
    #[test]
    fn a_note_expires() {
        let mut replica = harness::<Notes>(1);
        let brief = Write { keep_ms: Some(5000), ..write("milk", "buy milk") };
        assert_eq!(run(&mut replica, "ann", brief), 1);
        replica.pass(5000);
        assert_eq!(run(&mut replica, "ann", write("milk", "buy more")), 1, "the count begins anew");
    }

    /// Generated commands on several replicas.
    #[test]
    fn notes_are_lawful() {
        check_module::<Notes>(|draw| {
            let name = draw.below(3).to_string();
            call::<Notes, _>("ann", write(&name, "hello"))
        });
    }

    /// Every field there has ever been.
    #[test]
    fn stored_notes_can_be_read() {
        check_format::<Notes>(
            "user: key String
             name: id String
             text: Latest<String>
             edits: Counter
             until_ms: Max<u64>",
        );
    }

    /// How the history check uses a note.
    struct Edits;

    impl Operations for Edits {
        type Module = OfItems<Notes>;

        async fn write(&self, notes: Service<Self::Module>, key: &str, number: u64) -> Ended {
            notes.at(key).run(write("milk", &number.to_string())).await.into()
        }

        async fn remove(&self, notes: Service<Self::Module>, key: &str) -> Ended {
            notes.at(key).remove("milk".to_owned()).await.into()
        }

        async fn read(&self, notes: Service<Self::Module>, key: &str) -> Option<Observed> {
            let note = notes.at(key).get("milk".to_owned()).await.ok()?;
            let last = note.as_ref().and_then(|note| note.text.value().parse().ok());
            Some(Observed::default().last(last).count(note.map_or(0, |note| note.edits.total())))
        }
    }

    #[test]
    fn later_writes_win() {
        check_history(0..2, || Edits);
    }

    #[test]
    fn busy_keys_stay_exact() {
        check_contention(0..2, || Edits);
    }

    /// Clients that write one note while nodes fail.
    #[derive(Default)]
    struct Writers {
        written: Cell<u64>,
    }

    impl Workload for Writers {
        type Module = OfItems<Notes>;
        const KEYS: &'static [&'static str] = &["ann"];

        async fn client(self: Rc<Self>, client: Client<Self::Module>) {
            while client.goes_on() {
                client.pause().await;
                let edits =
                    client.ask(|notes| async move { notes.at("ann").run(write("milk", "buy milk")).await });
                if let Some(Ok(_)) = edits.await {
                    self.written.set(self.written.get() + 1);
                }
            }
        }

        async fn check(self: Rc<Self>, client: Client<Self::Module>) {
            let note = client.ask(|notes| async move { notes.at("ann").get("milk".to_owned()).await }).await;
            if let Some(Ok(note)) = note {
                let (written, counted) = (self.written.get(), note.map_or(0, |note| note.edits.total()));
                client.require(
                    counted >= written,
                    format!("{written} edits were acknowledged, {counted} counted"),
                );
            }
        }
    }

    #[test]
    fn no_edit_is_lost_while_nodes_fail() {
        simulate(0..2, Writers::default);
    }
}
