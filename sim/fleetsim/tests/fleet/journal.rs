//! A member whose journal of orders cannot be read or written.
use dwcp_fleetsim::fleet::HUB;
use dwcp_member::fleet::commands;
use dwcp_member::fleet::orders::{self, OrderError};
use dwcp_member::fleet::reports;
use serde_json::json;

use crate::shops::Shops;

const JOURNAL: &str = "orders/journal.json";

fn has_alert(shops: &Shops, node: usize) -> bool {
    reports::blocked(shops.0.fleet(node).unwrap()).iter().any(|trouble| trouble.message.contains(JOURNAL))
}

/// Restarts a node with half of its journal, and returns the whole one.
fn damage_journal(shops: &mut Shops, node: usize) -> Vec<u8> {
    shops.0.crash(node);
    let journal = shops.0.nodes[node].files[JOURNAL].clone();
    shops.0.nodes[node].files.insert(JOURNAL.into(), journal[..journal.len() / 2].to_vec());
    shops.0.start(node);
    journal
}

#[test]
fn a_site_with_an_unreadable_journal_keeps_its_files_and_its_tree_until_that_is_fixed() {
    for is_restored in [true, false] {
        let mut shops = Shops::new(2);
        shops.release("all", 1, json!({}));
        let journal = damage_journal(&mut shops, 1);
        let files = shops.0.nodes[1].files.clone();
        shops.release("all", 2, json!({}));
        shops.0.run(30);
        assert_eq!(shops.builds(), [1, 2]);
        assert_eq!(shops.0.nodes[1].files, files);
        assert!(has_alert(&shops, 1) && has_alert(&shops, HUB));

        if is_restored {
            shops.0.nodes[1].files.insert(JOURNAL.into(), journal);
        } else {
            shops.0.nodes[1].files.remove(JOURNAL);
        }
        shops.0.run(30);
        assert_eq!(shops.builds(), [2, 2]);
        assert!(!has_alert(&shops, 1) && !has_alert(&shops, HUB));
        assert!(files.keys().all(|name| shops.0.nodes[1].files.contains_key(name)));
    }
}

#[test]
fn an_author_with_an_unreadable_journal_refuses_commands() {
    let mut shops = Shops::new(1);
    shops.release("all", 1, json!({}));
    damage_journal(&mut shops, HUB);
    shops.0.run(10);
    assert!(shops.dwcp("releases remove till/live").unwrap_err().contains("move it away"));
}

#[test]
fn an_order_is_refused_unless_its_key_is_stored() {
    let mut shops = Shops::new(1);
    let submit = |shops: &mut Shops| {
        let request =
            json!({"source": "n0", "path": "builds/1/", "to": "all", "into": "till/live", "atomic": true});
        let request = serde_json::from_value(request).unwrap();
        let create = async move |fleet: &std::rc::Rc<_>| {
            commands::create(fleet, &request, Some("key"), "operator").await.map(|order| order.id)
        };
        shops.0.command(HUB, create).unwrap()
    };
    shops.0.nodes[HUB].is_full = true;
    assert!(
        matches!(submit(&mut shops), Err(OrderError::Unavailable(text)) if text.contains("cannot store"))
    );
    shops.0.run(10);
    assert_eq!(shops.builds(), [0]);
    shops.0.nodes[HUB].is_full = false;
    assert_eq!(submit(&mut shops).unwrap(), 1);
}

#[test]
fn a_withdrawal_is_confirmed_only_if_the_journal_or_the_cluster_has_it() {
    for is_cut in [false, true] {
        let mut shops = Shops::new(1);
        shops.release("all", 1, json!({"switch_at": "1h"}));
        shops.0.nodes[1].is_full = true;
        shops.0.nodes[1].is_cut = is_cut;
        let result = shops.0.command(1, async |fleet| orders::withdraw(fleet, 1).await).unwrap();
        assert_eq!(matches!(result, Err(OrderError::InDoubt(_))), is_cut, "{result:?}");
        assert_eq!(result.is_ok(), !is_cut);
    }
}
