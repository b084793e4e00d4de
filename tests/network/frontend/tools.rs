//! The packed package under each build tool, without a configuration file. [`crate::web`] has
//! esbuild, Vite 8, and pages without a tool.

use crate::web::{
    Desk,
    browser::{Browser, SITE},
    project::{Project, expect_talk},
};

/// Checks that a project's pages can join and talk: each path, and `server` on port 3000 if given.
fn check(project: &Project, server: Option<&str>, paths: &[&str]) {
    let desk = Desk::new("");
    let host = desk.net.host(1);
    let browser = Browser::serving(host, project.path());
    paths.iter().for_each(|path| expect_talk(&browser, host, &format!("{SITE}/{path}")));
    if let Some(command) = server {
        let server = project.start(host, command);
        server.expect("3000");
        expect_talk(&browser, host, "http://127.0.0.1:3000/");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm and its registry, clang"]
fn vite_7_builds_and_serves_the_package() {
    let project = Project::new("vite@7.3.8");
    project.write("index.html", "<script type=module src=src/index.js></script>");
    project.run("vite build --base /dist/");
    check(&project, Some("vite --host 127.0.0.1 --port 3000"), &["dist/"]);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm and its registry, clang"]
fn webpack_builds_the_package() {
    let project = Project::new("webpack@5.114.6 webpack-cli@8.1.2");
    for mode in ["development", "production"] {
        project.run(&format!("webpack --mode {mode} --output-path {mode}"));
        project.write(&format!("{mode}/index.html"), "<script src=main.js></script>");
    }
    check(&project, None, &["development/", "production/"]);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm and its registry, clang"]
fn nextjs_builds_and_serves_a_client_component() {
    let project = Project::new("next@16.5.3 react@19.3.1 react-dom@19.3.1");
    let layout = "export default ({ children }) => <html><body>{children}</body></html>;";
    project.write("app/layout.js", layout);
    project.run("next build");
    for mode in ["start", "dev"] {
        check(&project, Some(&format!("next {mode} --hostname 127.0.0.1")), &[]);
    }
}
