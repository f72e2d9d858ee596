//! Tests of the shop's workflow, without a node.

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Stocks five units of tea, and places an order for `count` of them.
fn placed(count: u32) -> FlowTest<Order> {
    let settings = Settings { partner_url: None, pay_within_seconds: None };
    let mut test = FlowTest::<Order>::new("17", 0).with_shared(settings);
    test.call_at::<Stock, _>("tea", |stock, _| stock.add(5));
    test.call(|order, context| order.place(context, "ann".into(), "tea".into(), count)).unwrap();
    test
}

/// Lets an hour pass, and returns the order's stage and the free stock.
fn end(test: &mut FlowTest<Order>) -> (Stage, u64) {
    test.advance(HOUR);
    assert!(test.runs().is_empty());

    let stage = test.call(|order, _| order.stage);
    let free = test.call_at::<Stock, _>("tea", |stock, _| stock.free);
    (stage, free)
}

#[test]
fn a_paid_order_ships() {
    let mut test = placed(2);
    assert_eq!(test.runs(), [r#"fulfil: until "checkout""#]);

    test.stub("charge", |_| Ok(true));
    test.stub("ship", |_| Ok(true));
    test.stub("invoice", |_| Ok(true));
    test.call(|order, _| order.pay()).unwrap();
    assert_eq!(end(&mut test), (Stage::Shipped, 3));
}

#[test]
fn an_unknown_charge_is_refunded() {
    let mut test = placed(2);
    test.stub::<bool>("charge", |_| Err("no answer".into()));
    test.stub("refund", |_| Ok(true));
    test.call(|order, _| order.pay()).unwrap();

    assert_eq!(end(&mut test), (Stage::Refunded, 5));
    assert_eq!(test.steps(), ["charge", "charge", "charge", "charge", "refund"]);
}

#[test]
fn a_refused_shipment_is_refunded() {
    let mut test = placed(2);
    test.stub("charge", |_| Ok(true));
    test.stub("ship", |_| Ok(false));
    test.stub("refund", |_| Ok(true));
    test.call(|order, _| order.pay()).unwrap();

    assert_eq!(end(&mut test), (Stage::Refunded, 5));
    assert_eq!(test.steps(), ["charge", "ship", "refund"]);
}

#[test]
fn unpaid_orders_take_no_stock() {
    assert_eq!(end(&mut placed(2)), (Stage::Expired, 5));
    assert_eq!(end(&mut placed(6)), (Stage::SoldOut, 5));

    let mut test = placed(2);
    test.call(|order, context| order.cancel(context)).unwrap();
    assert!(test.runs().is_empty());
    assert_eq!(end(&mut test), (Stage::Cancelled, 5));
}
