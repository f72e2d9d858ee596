//! Two releases of a billing service. `bills` has safe changes and the chosen rows of [`changes`]. Each other entity
//! has changes that are not safe, and so has the effect.

pub(crate) mod changes;

use ringwork::entities::*;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub(crate) const OLD: &str = "old-billing";
pub(crate) const NEW: &str = "new-billing";

/// The check cannot make up all values of it.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Fax {
    Number(u64),
    Name(String),
}

impl Effect for Fax {
    const NAME: &'static str = "fax";
}

/// What both releases have, apart from some names. `$extra` are the further arguments that a release gives to `pay`.
macro_rules! release {
    (
        entity($($entity:tt)*), $(formerly($former:tt),)? fn $confirm:ident;
        $($name:ident: $kind:ty),*; $($extra:expr),*
    ) => {
        #[ringwork::entity($($entity)*)]
        impl Bill {
            /// Each payment is counted again by a message and by a timer.
            #[route(allow = anybody)]
            fn pay(&mut self, context: &mut Context, line: Line, $(#[serde(default)] $name: $kind),*) -> Cents {
                $(let _ = $name;)*
                self.cents += line.cents;
                self.status = Status::Paid;
                assert_eq!(self.collections.add().try_into().ok(), Some(self.cents));

                context.send(Self::to(context.key()).$confirm(Line::of(line.cents)));
                let confirm = Self::later().$confirm(Line::of(line.cents));
                self.values.get(&0);
                self.values.insert(0, line.values);
                context.set_timer(&self.cents.to_string(), Duration::from_millis(50), confirm);
                #[cfg(feature = "heavy-tests")]
                context.set_cron("yearly", "0 0 29 2 *", ZONE, Self::later().$confirm(Line::of(0)));
                self.cents
            }

            $(#[formerly($former)])?
            fn $confirm(&mut self, line: Line) {
                self.confirmed += line.cents;
            }

            fn echo(&self, line: Line) -> Line {
                line
            }

            #[route]
            fn totals(&self, $(#[serde(default)] $name: $kind),*) -> (Cents, Cents) {
                $(let _ = $name;)*
                (self.cents, self.confirmed)
            }

            #[route(allow = anybody)]
            async fn ponder(&self, ms: u64) -> u64 {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                ms
            }

            #[index]
            #[route]
            fn by_status(&self) -> Status {
                self.status
            }
        }

        impl Effect for Letter {
            const NAME: &'static str = "letter";
        }

        impl Line {
            pub(crate) fn of(cents: Cents) -> Self {
                let mut line = Self::default();
                line.cents += cents;
                line.values = Values::as_before();
                line
            }
        }

        /// A call of `pay`, from a handler or from the client.
        pub(crate) fn pay<T: ringwork::generated::Target>(target: <Bill as Entity>::Client<T>) -> T::Output<Cents> {
            target.pay(Line::of(1), $($extra),*)
        }

        /// In the old release it has no argument at all.
        #[allow(dead_code)] // only the test calls it
        pub(crate) fn totals<T: ringwork::generated::Target>(
            target: <Bill as Entity>::Client<T>,
        ) -> T::Output<(Cents, Cents)> {
            target.totals($($extra),*)
        }

        async fn handler(bills: Entities<Bill>, path: web::Path<(String, String)>) -> Result<String, Problem> {
            bills.at(&path.0).echo(Line::of(1)).await?;
            Ok(pay::<Key>(bills.at(&path.0)).once(&path.1).await?.to_string())
        }

        pub(crate) fn add(modules: Modules) -> Modules {
            let modules = modules.entity::<Bill>().entity::<Cart>().entity::<Dunning>().entity::<Stock>();
            let modules = modules.effect(async |_: Letter, _| Ok(())).effect(async |_: Fax, _| Ok(()));
            modules.routes(|app| _ = app.route("/pay/{key}/{once}", web::post().to(handler)))
        }
    };
}

pub(crate) mod old {
    use super::*;

    #[cfg(feature = "heavy-tests")]
    const ZONE: &str = "UTC";

    type Cents = u32;
    type Values = changes::OldValues;

    #[derive(Clone, Copy, Default, Serialize, Deserialize, Ordered)]
    pub(crate) enum Status {
        #[default]
        Open,
        Paid,
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Line {
        cents: Cents,
        values: Values,
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Bill {
        cents: Cents,
        confirmed: Cents,
        status: Status,
        values: Map<u8, Values>,
        collections: changes::OldCollections,
    }

    #[derive(Serialize, Deserialize)]
    struct Letter {
        to: Option<String>,
    }

    release!(entity("bills"), fn confirm; ;);

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Stock {
        boxes: u64,
    }

    #[ringwork::entity("stocks")]
    impl Stock {
        fn add(&mut self, boxes: u64) {
            self.boxes += boxes;
        }

        fn count(&self) -> u64 {
            self.boxes
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Cart {
        coupon: Option<String>,
        visits: u64,
    }

    #[ringwork::entity("carts")]
    impl Cart {
        #[route]
        fn visit(&mut self, coupon: Option<String>) -> Option<String> {
            self.visits += 1;
            self.coupon = coupon.or(self.coupon.take());
            self.coupon.clone()
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Dunning {
        days: u64,
    }

    #[ringwork::entity("dunnings")]
    impl Dunning {
        /// The messages fail, so all but the first wait in a queue.
        #[route]
        fn begin(&mut self, context: &mut Context, days: u64, letters: u64) {
            self.days = days;
            context.set_interval("weekly", Duration::from_secs(7 * 86_400), Self::later().remind());
            context.set_timer("end", Duration::from_secs(86_400), Self::later().begin(0, 0));
            (0..letters).for_each(|_| context.send_strict(Self::to("post").remind()));
        }

        fn remind(&mut self) -> Result<(), String> {
            Err("the post is closed".to_owned())
        }

        #[index]
        fn by_age(&self) -> u64 {
            self.days
        }

        #[index]
        fn by_level(&self) -> bool {
            self.days > 30
        }

        #[index]
        fn by_week(&self) -> u64 {
            self.days / 7
        }

        #[index]
        fn by_lateness(&self) -> bool {
            is_late(self.days)
        }

        #[index]
        fn by_loss(&self) -> bool {
            self.is_lost()
        }

        fn is_lost(&self) -> bool {
            self.days > 90
        }

        #[workflow]
        async fn chase(flow: &Flow<Self>) {
            flow.step("charge", async |_| Ok(7)).await;
        }
    }

    fn is_late(days: u64) -> bool {
        days > 0
    }
}

pub(crate) mod new {
    use super::*;

    #[cfg(feature = "heavy-tests")]
    const ZONE: &str = "Asia/Tokyo";

    type Cents = u64;
    type Values = changes::NewValues;

    #[derive(Clone, Copy, Default, Serialize, Deserialize, Ordered)]
    pub(crate) enum Status {
        #[default]
        Open,
        Paid,
        Refunded,
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Line {
        #[serde(default)]
        is_gift: bool,
        cents: Cents,
        values: Values,
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Bill {
        status: Status,
        note: Option<String>,
        #[serde(default)]
        refunds: u64,
        confirmed: Cents,
        cents: Cents,
        values: Map<u8, Values>,
        collections: changes::NewCollections,
    }

    #[derive(Serialize, Deserialize)]
    struct Letter {
        address: Option<String>,
    }

    release!(
        entity("invoices", formerly = "bills"), formerly("confirm"), fn acknowledge;
        tip: u64, reference: Option<String>; 0, None
    );

    /// It stands for all migrations, because each raises the version. Its methods have changed, too.
    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Stock {
        #[serde(alias = "boxes")]
        units: u64,
    }

    #[ringwork::entity("stocks", version = 2)]
    impl Stock {
        fn add(&mut self, boxes: u64, size: u64) {
            self.units += boxes * size;
        }

        fn count(&mut self) -> u64 {
            std::mem::take(&mut self.units)
        }
    }

    /// Its field has another name, but the entity has no new version.
    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Cart {
        #[serde(alias = "coupon")]
        voucher: Option<String>,
        visits: u64,
    }

    #[ringwork::entity("carts")]
    impl Cart {
        #[route]
        fn visit(&mut self, coupon: Option<String>) -> Option<String> {
            self.visits += 1;
            self.voucher = coupon.or(self.voucher.take());
            self.voucher.clone()
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    pub(crate) struct Dunning {
        days: u64,
    }

    /// It lacks `remind` and `by_week`. One index has a new version. The others, and the workflow, should have one.
    #[ringwork::entity("dunnings")]
    impl Dunning {
        fn begin(&mut self, days: u64, letters: u64) {
            self.days = days + letters;
        }

        #[index(version = 2)]
        fn by_age(&self) -> u64 {
            self.days
        }

        #[index]
        fn by_level(&self) -> bool {
            self.days > 14
        }

        #[index]
        fn by_lateness(&self) -> bool {
            is_late(self.days)
        }

        #[index]
        fn by_loss(&self) -> bool {
            self.is_lost()
        }

        fn is_lost(&self) -> bool {
            self.days > 60
        }

        #[workflow]
        async fn chase(flow: &Flow<Self>) {
            flow.step("charge", async |_| Ok("seven".to_owned())).await;
        }
    }

    fn is_late(days: u64) -> bool {
        days > 10
    }
}
