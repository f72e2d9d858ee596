//! Tests of the room: a guard alone, and visitors while simulated nodes fail.

use super::*;
use ringwork::simulation::{Client, simulate_with};

const SETTINGS: Settings = Settings { idle_seconds: Some(86_400) };

/// The context of a call that this visitor makes.
fn context_of(name: &str) -> Context {
    let visitor = Visitor::for_test(name);
    Context::for_test("lobby", 0).with_shared(SETTINGS).with_visitor(visitor)
}

#[test]
fn a_removed_member_stays_out() {
    let mut room = Room::default();
    let mut ann = context_of("ann");
    let mut bob = context_of("bob");

    room.join(&mut ann, None).unwrap();
    room.join(&mut bob, None).unwrap();
    assert!(room.is_owner(&ann));
    assert!(room.is_member(&bob));
    assert!(!room.is_owner(&bob));

    room.remove(&mut ann, "bob".into());
    assert!(!room.is_member(&bob));
    assert!(!room.is_welcome(&bob));
}

#[test]
fn each_line_is_kept_once() {
    let step = async |client: Client<Room>| {
        let ann = Visitor::for_test("ann");
        let text = client.below(u64::MAX).to_string();

        // Calls can fail while nodes do. Only a line that was acknowledged has to be kept.
        let _ = client.at("lobby").join(None).by_visitor(&ann).await;
        let said = client.at("lobby").say(None, text.clone()).by_visitor(&ann).await;
        if let Ok(Ok(())) = said {
            client.notes::<Vec<String>>().borrow_mut().push(text);
        }
        client.sleep(Duration::from_secs(1)).await;
    };

    let check = async |client: Client<Room>| {
        let lines = client.at("lobby").history(Some(5000), None).await.unwrap();
        for text in client.notes::<Vec<String>>().take() {
            let copies = lines.iter().filter(|numbered| numbered.line.text == text);
            assert_eq!(copies.count(), 1);
        }
    };

    simulate_with(|node| node.shared(|| SETTINGS), 0..2, step, check);
}
