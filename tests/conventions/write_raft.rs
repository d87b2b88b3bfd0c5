//! The page of the exercise "Write Raft yourself" agrees with the text of the simulation.

use crate::sources::read;

/// A failing stage points to the section that is named after the violated property.
#[test]
fn the_page_explains_each_property_and_has_hints_for_it() {
    let page = read("src/book/branches/write_raft.md");
    let simulation = read("src/book/simulation.rs");

    let mut properties = vec!["Progress"];
    for rest in simulation.split("Violation { property: \"").skip(1) {
        let (property, _) = rest.split_once('"').unwrap();
        properties.push(property);
    }

    assert_eq!(properties.len(), page.matches("\n### ").count(), "{properties:?}");
    for property in properties {
        assert!(page.contains(&format!("\n| {property} | ")), "{property} is not explained");
        assert!(page.contains(&format!("\n### {property}\n\n<details>")), "{property}: no hints");
    }
}
