//! The speed of a link between pages behind NATs (40 ms round trip). The long form prints it for
//! the manual; the short form only shows that it can be measured.

use super::{
    browser::{Browser, SITE, build_package},
    new_urls,
};
use crate::{is_soak, links::start_service, support::net::Access};

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn latency_and_throughput_are_compared_with_a_bare_data_channel() {
    build_package();
    let mut hosted = start_service(&[]);
    [10, 11].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    let browsers = [10, 11].map(|site| Browser::start(hosted.net.host(site)));
    let [server, client] = browsers.each_ref().map(|it| it.open(&format!("{SITE}/test/")));
    let [_, url] = new_urls();
    let arguments = format!("{url:?}, 'host1.test:3478'");
    server.run(&format!("figures.serve({arguments})"));
    client.run(&format!("figures.measure({arguments})"));
    for _ in 0..if is_soak() { 5 } else { 1 } {
        let found = client.run("compare()");
        assert_eq!(found["path"], "direct");
        let of = |key: &str| ["ours", "bare"].map(|kind| found[kind][key].as_f64().unwrap());
        let ([trip, bare_trip], [rate, bare_rate]) = (of("roundTripMs"), of("megabits"));
        let (added, share) = ((trip - bare_trip) / 2.0, rate / bare_rate);
        eprintln!(
            "{}: {added:.1} ms added to {:.1}; {rate:.1} Mbit/s, {share:.2} of {bare_rate:.1}",
            browsers[0].version(),
            bare_trip / 2.0
        );
    }
}
