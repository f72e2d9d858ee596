//! Whether keys, timers and runs exist, calls that need their key, and steps that choose their delay.

use crate::scripts::pause;
use crate::seeds::chosen;
use ringwork::entities::*;
use ringwork::simulation::{Client, Cluster, run_script, simulate};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Default, Serialize, Deserialize)]
struct Customer {
    points: u64,
    is_armed: bool,
    is_running: bool,
    notes: Vec<String>,
}

#[ringwork::entity("customers")]
impl Customer {
    fn add(&mut self, points: u64) -> u64 {
        self.points += points;
        self.points
    }

    fn points(&self) -> u64 {
        self.points
    }

    fn erase(&mut self, context: &mut Context) {
        context.delete();
    }

    fn reward(&mut self, context: &mut Context, others: Vec<String>) {
        for other in &others {
            context.send(Customer::to_existing(other).add(1));
        }
        context.run("reward", Self::later().reward_later(others));
    }

    #[workflow]
    async fn reward_later(flow: &Flow<Self>, others: Vec<String>) {
        for other in others {
            let points = flow.call(("add", &other), flow.existing::<Self>(&other).add(0)).await;
            flow.call(("note", &other), flow.own().note(format!("{other} {}", points.is_some()))).await;
        }
    }

    fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    fn notes(&self) -> Vec<String> {
        self.notes.clone()
    }

    async fn sum(&self, context: &Context, others: Vec<String>) -> Result<u64, String> {
        let customers = context.entities::<Self>();
        Ok(try_join_all(others.iter().map(|other| customers.at(other).points())).await?.into_iter().sum())
    }

    /// The state has a copy of what the context should say.
    fn agrees(&self, context: &Context) -> bool {
        (context.has_timer("alarm"), context.has_run("wait")) == (self.is_armed, self.is_running)
    }

    fn change(&mut self, context: &mut Context, choice: u64) -> bool {
        let has_agreed = self.agrees(context) && context.exists() == (self.points > 0);
        self.points += 1;
        match choice {
            0 | 1 => context.set_timer("alarm", SECOND, Self::later().ring()),
            2 => context.cancel_timer("alarm"),
            3 if context.run_unless_running("wait", Self::later().wait()) == self.is_running => return false,
            4 => context.restart_run("wait", Self::later().wait()),
            5 => context.delete(),
            _ => {}
        }

        self.is_armed = choice < 2 || self.is_armed && ![2, 5].contains(&choice);
        self.is_running = [3, 4].contains(&choice) || self.is_running && choice != 5;
        has_agreed && self.agrees(context)
    }

    fn waits(&self, context: &Context) -> (bool, bool) {
        (context.has_timer("nap"), context.has_run("nap"))
    }

    /// Neither the timer nor the run changes the state.
    fn nap(&mut self, context: &mut Context) {
        context.set_timer("nap", 2 * SECOND, Self::later().add(0));
        context.run("nap", Self::later().napping());
    }

    #[workflow]
    async fn napping(flow: &Flow<Self>) -> Result<(), Cancelled> {
        flow.sleep("nap", 4 * SECOND).await
    }

    fn ring(&mut self, context: &mut Context) {
        self.is_armed = context.has_timer("alarm");
    }

    #[workflow]
    async fn wait(flow: &Flow<Self>) -> Result<(), Cancelled> {
        flow.sleep("hours", 100 * HOUR).await
    }

    fn remind(&mut self, context: &mut Context, text: String) {
        context.restart_run("remind", Self::later().reminder(text));
    }

    #[workflow]
    async fn reminder(flow: &Flow<Self>, text: String) -> Result<(), Cancelled> {
        flow.sleep("delay", 5 * SECOND).await?;
        flow.call("note", flow.own().note(text)).await;
        Ok(())
    }

    fn mail(&mut self, context: &mut Context) {
        context.run("mail", Self::later().mailing());
    }

    #[workflow]
    async fn mailing(flow: &Flow<Self>) {
        let busy = flow.try_step("busy", async |_| -> Result<(), StepError> {
            Err(StepError::new("busy").retry_after(20 * SECOND))
        });
        let unparsed = flow.try_step("unparsed", async |_| {
            let is_sent = false;
            if is_sent {
                http_client().get("/no-host").send().await?;
            }
            Ok("x".parse::<u8>()?)
        });
        let unsent = flow.try_step("unsent", |_| async move {
            let count: u8 = "1".parse()?;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(count)?;
            // It fails before it connects, with an error that is not `Send`.
            drop(format!("{:?}", http_client().get("/no-host").send().await?));
            Ok(())
        });

        let [busy, unsent] = [busy.attempts(2).await, unsent.attempts(1).await];
        let note = format!("{busy:?} {:?} {unsent:?}", unparsed.attempts(2).await);
        flow.call("note", flow.own().note(note)).await;
    }
}

fn on_a_node(script: impl AsyncFn(Client<Customer>) + Copy + 'static) {
    let script = async move |cluster: Cluster<Customer>| {
        pause(4000).await;
        cluster.at(1, script).await.unwrap();
    };
    assert_eq!(run_script(|node| node, 3, script), [""; 0]);
}

#[test]
fn a_context_knows_its_timers_and_runs_under_faults() {
    let step = async |client: Client<Customer>| {
        let key = client.pick(&["a", "b"]);
        // These run within one round, so each has to see rows that are not stored yet.
        let changes = (0..3).map(|_| client.at(key).change(client.below(7)));
        assert!(!try_join_all(changes).await.unwrap_or_default().contains(&false));
        assert_ne!(client.at(key).agrees().await, Ok(false));
        client.sleep(Duration::from_millis(client.below(1500))).await;
    };
    simulate(chosen(0..4), step, async |client: Client<Customer>| {
        assert_eq!(client.at("a").agrees().await, Ok(true));
    });
}

#[test]
fn a_key_test_knows_them_too() {
    let mut customer = KeyTest::<Customer>::new("a");
    for choice in [0, 3, 3, 6, 4, 2, 1, 5, 6] {
        assert_eq!(customer.call().change(choice), Ok(true), "{choice}");
    }
}

#[test]
fn a_watch_sees_timers_and_runs_come_and_go() {
    on_a_node(async |client| {
        client.at("ann").add(1).await.unwrap();
        let mut watcher = client.at("ann").waits().watch().unwrap();
        assert_eq!(watcher.next().await, Ok((false, false)));

        client.at("ann").nap().await.unwrap();
        for waits in [(true, true), (false, true), (false, false)] {
            assert_eq!(tokio::time::timeout(3 * SECOND, watcher.next()).await, Ok(Ok(waits)));
        }
    });
}

#[test]
fn late_calls_do_not_bring_an_erased_key_back() {
    on_a_node(async |client| {
        let customers = client.entities::<Customer>();
        try_join_all(["ann", "bob"].map(|key| customers.at(key).add(5))).await.unwrap();
        customers.at("bob").erase().await.unwrap();

        customers.at("shop").reward(vec!["ann".into(), "bob".into()]).await.unwrap();
        assert_eq!(customers.existing("bob").add(1).once("late").await, Ok(None));
        assert_eq!(customers.existing("bob").points().await, Ok(None));
        client.sleep(5 * SECOND).await;

        assert_eq!(customers.at("shop").notes().await.unwrap(), ["ann true", "bob false"]);
        assert_eq!([customers.exists("ann").await, customers.exists("bob").await], [Ok(true), Ok(false)]);
        assert_eq!(customers.existing("ann").add(1).await, Ok(Some(7)));

        let history = client.history("shop").await.unwrap().to_string();
        assert!(history.contains("the key does not exist"), "{history}");

        // A repeat gets the first reply, although the key exists by now.
        customers.at("bob").add(2).await.unwrap();
        assert_eq!(customers.existing("bob").add(1).once("late").await, Ok(None));
        assert_eq!(customers.at("shop").sum(vec!["ann".into(), "bob".into()]).await, Ok(Ok(9)));
        assert!(customers.existing("bob").points().watch().is_err());
    });

    let mut test = FlowTest::<Customer>::new("shop", 0);
    test.call_at::<Customer, _>("ann", |ann, _| ann.add(1));
    test.call(|shop, context| shop.reward(context, vec!["ann".into(), "bob".into()]));
    assert_eq!(test.call(|shop, _| shop.notes()), ["ann true", "bob false"]);
}

#[test]
fn a_closed_cluster_does_not_say_whether_a_key_exists() {
    on_a_node(async |client| {
        let customers = client.entities::<Customer>();
        customers.at("ann").add(5).await.unwrap();

        // Another site may have created or deleted any key since.
        client.set_closed(true).await.unwrap();
        for key in ["ann", "bob"] {
            assert!(customers.exists(key).await.unwrap_err().to_string().contains("are closed"));
        }

        client.set_closed(false).await.unwrap();
        assert_eq!([customers.exists("ann").await, customers.exists("bob").await], [Ok(true), Ok(false)]);
    });
}

#[test]
fn a_restarted_run_replaces_the_earlier_one() {
    on_a_node(async |client| {
        for text in ["first", "second"] {
            client.at("ann").remind(text.into()).await.unwrap();
            client.sleep(3 * SECOND).await;
        }
        client.sleep(10 * SECOND).await;

        assert_eq!(client.at("ann").notes().await.unwrap(), ["second"]);
        let runs = &client.history("ann").await.unwrap()["runs"];
        assert_eq!([&runs[0]["outcome"], &runs[1]["outcome"]], ["terminated", "completed"]);
    });

    let mut test = FlowTest::<Customer>::new("ann", 0);
    for text in ["first", "second"] {
        test.call(|ann, context| ann.remind(context, text.into()));
    }
    test.advance(HOUR);
    assert_eq!(
        test.call(|ann, context| (ann.notes(), context.has_run("remind"))),
        (vec!["second".into()], false)
    );
}

#[test]
fn a_step_chooses_when_it_is_tried_again() {
    on_a_node(async |client| {
        client.at("ann").mail().await.unwrap();
        client.sleep(19 * SECOND).await;
        assert!(client.at("ann").notes().await.unwrap().is_empty());

        // The second step has the usual backoff of a second.
        client.sleep(4 * SECOND).await;
        let notes = client.at("ann").notes().await.unwrap();
        assert_eq!(
            notes,
            [r#"Err("busy") Err("invalid digit found in string") Err("Invalid URL: Missing host name")"#]
        );
    });
}
