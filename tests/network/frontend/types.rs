//! Checks the package's type declarations in projects that do not set `skipLibCheck`.

use crate::web::project::Project;

/// The expected errors show that no type has decayed to `any`.
const PROGRAM: &str = r#"import { join } from "emnetchain";
await using node = await join("ws://127.0.0.1:8081", { signal: AbortSignal.timeout(1) });
node.addEventListener("message", ({ bytes }) => new Blob([bytes]), { once: true });
node.removeEventListener("left", ({ id }) => id, { capture: false });
const buffer: ArrayBuffer = node.state.bytes.buffer;
for await (const event of node) if (event.type === "message") await node.broadcast(event.bytes);
// @ts-expect-error
const text: string = node.state.bytes;
// @ts-expect-error
node.addEventListener("left", () => undefined, "once");"#;

#[test]
#[ignore = "needs npm and its registry, clang"]
fn typescript_5_6_and_later_accept_the_types_with_and_without_the_dom() {
    // With "", the project uses the TypeScript version that the package itself is built with.
    for compiler in ["typescript@5.6.3", "", "typescript@7.1.2"] {
        let project = Project::new(&format!("@types/node@26.6.13 {compiler}"));
        project.write("main.ts", PROGRAM);
        for platform in [
            r#""module": "nodenext", "lib": ["es2022"], "types": ["node"]"#,
            r#""module": "preserve", "lib": ["es2022", "dom"], "types": []"#,
        ] {
            let options = format!(r#"{{"strict": true, "target": "es2022", {platform}}}"#);
            project.write("tsconfig.json", &format!(r#"{{"compilerOptions": {options}}}"#));
            project.run("tsc --noEmit");
        }
    }
}
