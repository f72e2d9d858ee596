//! Tests of the room: a guard alone, and visitors while simulated nodes fail.

use super::*;
use ringwork::simulation::{Client, simulate_with};

const SETTINGS: Settings = Settings { idle_seconds: Some(86_400) };

#[test]
fn a_removed_member_stays_out() {
    let context =
        |name| Context::for_test("lobby", 0).with_shared(SETTINGS).with_visitor(Visitor::for_test(name));
    let (mut room, mut ann, mut bob) = (Room::default(), context("ann"), context("bob"));
    room.join(&mut ann, None).unwrap();
    room.join(&mut bob, None).unwrap();
    assert!(room.is_owner(&ann) && room.is_member(&bob) && !room.is_owner(&bob));

    room.remove(&mut ann, "bob".into());
    assert!(!room.is_member(&bob) && !room.is_welcome(&bob));
}

#[test]
fn each_line_is_kept_once() {
    let step = async |client: Client<Room>| {
        let (ann, text) = (Visitor::for_test("ann"), client.below(u64::MAX).to_string());
        let _ = client.at("lobby").join(None).by_visitor(&ann).await;
        if let Ok(Ok(())) = client.at("lobby").say(None, text.clone()).by_visitor(&ann).await {
            client.notes::<Vec<String>>().borrow_mut().push(text);
        }
        client.sleep(Duration::from_secs(1)).await;
    };
    let check = async |client: Client<Room>| {
        let lines = client.at("lobby").history(Some(5000), None).await.unwrap();
        for text in client.notes::<Vec<String>>().take() {
            assert_eq!(lines.iter().filter(|it| it.line.text == text).count(), 1);
        }
    };
    simulate_with(|node| node.shared(|| SETTINGS), 0..2, step, check);
}
