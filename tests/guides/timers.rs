//! The snippets of docs/timers.md, with the code that they need to compile.

use ringwork::entities::*;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Charge {
    cents: u64,
}

impl Effect for Charge {
    const NAME: &str = "charge";
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    number: String,
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    payment: Option<Result<Receipt, String>>,
}

#[ringwork::entity("orders")]
impl Order {
    #[route]
    fn pay(&mut self, context: &mut Context, cents: u64) {
        context.start(Charge { cents });
    }

    fn charged(&mut self, result: Result<Receipt, String>) {
        self.payment = Some(result);
    }
}

async fn charge_card(charge: Charge, id: CallId) -> Result<Receipt, String> {
    tracing::info!("charging {} cents", charge.cents);
    Ok(Receipt { number: id.to_string() })
}

fn modules() -> Modules {
    Modules::default()
        .entity::<Order>()
        .effect_with_answer(charge_card, |key, _charge, result| Order::to(key).charged(result))
}
