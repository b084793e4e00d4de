//! Checks that the table in `proto-docs/internals/simulation.md` lists every planted bug, with the
//! property that catches it, its scenario and its first seed.

use crate::planted::TABLE;

#[test]
fn the_manual_lists_every_planted_bug() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/proto-docs/internals/simulation.md");
    let page = std::fs::read_to_string(path).expect("the page is there");
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let named: Vec<[String; 3]> = rows
        .map(|row| {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            [cells[1].trim_matches('`'), cells[3], cells[4]].map(str::to_owned)
        })
        .collect();
    let planted: Vec<[String; 3]> = TABLE
        .iter()
        .map(|(planted, search, property)| {
            let names: Vec<_> =
                property.split(" or ").filter_map(|it| it.split(':').next()).collect();
            [format!("{planted:?}"), names.join(" or "), search.to_string()]
        })
        .collect();
    assert_eq!(named, planted);
}
