//! The snippets of docs/workflows.md, with the code that they need to compile.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Default, Serialize, Deserialize)]
struct Trial {
    is_active: bool,
}

#[ringwork::entity("trials")]
impl Trial {
    #[route]
    fn start(&mut self, context: &mut Context, email: String) {
        self.is_active = true;
        context.run("trial", Self::later().run_trial(email));
    }

    #[workflow]
    async fn run_trial(flow: &Flow<Self>, email: String) -> Result<(), Cancelled> {
        flow.step("welcome", async |id| send_mail(flow, &email, "Welcome!", id).await).await;
        flow.sleep("trial period", 14 * DAY).await?;
        flow.call("expire", flow.own().expire()).await;
        Ok(())
    }

    fn expire(&mut self) {
        self.is_active = false;
    }
}

async fn send_mail(flow: &Flow<Trial>, to: &str, text: &str, id: CallId) -> Result<(), String> {
    let body = serde_json::json!({ "to": to, "text": text, "idempotency_key": id });
    let request = flow.shared::<HttpClient>().post("https://mail.example.org/send");
    let response = request.send_json(&body).await.map_err(|error| error.to_string())?;

    if !response.status().is_success() {
        return Err(format!("the mail service answers {}", response.status()));
    }
    Ok(())
}

fn main() -> std::process::ExitCode {
    let modules = Modules::default().entity::<Trial>().shared(http_client);
    ringwork::program::run(modules)
}

async fn remind(flow: &Flow<Trial>, email: String) -> Result<(), Cancelled> {
    for number in 1..=3 {
        flow.sleep(("pause", number), DAY).await?;
        flow.step(("remind", number), async |id| send_mail(flow, &email, "Try it!", id).await).await;
    }
    Ok(())
}

async fn in_parallel(flow: &Flow<Trial>, email: String) {
    let goodbye = flow.step("goodbye", async |id| send_mail(flow, &email, "Goodbye!", id).await);
    let expire = flow.call("expire", flow.own().expire());
    flow.both(goodbye, expire).await;
}

struct Settings {
    sends_tips: bool,
}

async fn branch_on_a_setting(flow: &Flow<Trial>, email: String) {
    let sends_tips = flow.step("setting", async |_| Ok(flow.shared::<Settings>().sends_tips)).await;
    if sends_tips {
        flow.step("tips", async |id| send_mail(flow, &email, "Three tips", id).await).await;
    }
}

async fn with_few_attempts(flow: &Flow<Trial>, email: String) {
    let welcome = flow.step("welcome", async |id| send_mail(flow, &email, "Welcome!", id).await);
    let sent = welcome.within(Duration::from_secs(30)).attempts(3).await;
    if sent.is_err() {
        flow.call("give up", flow.own().expire()).await;
    }
}

async fn check_for_cancellation(flow: &Flow<Trial>) -> Result<(), Cancelled> {
    flow.sleep("check", Duration::ZERO).await?;
    Ok(())
}

async fn only_in_new_runs(flow: &Flow<Trial>, email: String) {
    if flow.version() >= 2 {
        flow.step("terms", async |id| send_mail(flow, &email, "Our terms", id).await).await;
    }
}

#[test]
fn a_trial_expires_after_two_weeks() {
    let mut test = FlowTest::<Trial>::new("ann", 0);
    test.stub("welcome", |_| Ok(()));

    test.call(|trial, context| trial.start(context, "ann@example.org".into()));
    assert_eq!(test.steps(), ["welcome"]);
    assert_eq!(test.runs(), [r#"trial: sleep "trial period""#]);

    test.advance(14 * DAY);
    assert!(!test.call(|trial, _| trial.is_active));
}
