//! Checks the C header against the manual, and the C# declarations against the header.

use crate::manual::page;

const HEADER: &str = "proto-docs/clients/c/emnetchain.h";

#[test]
fn the_header_states_ownership_and_thread_safety_for_each_function() {
    let header = page(HEADER);
    let items = header.split("\n\n");
    let functions = Vec::from_iter(items.filter(|item| item.ends_with(");")));
    assert!(functions.len() > 30);
    for function in functions {
        assert!(function.contains("Ownership:") && function.contains("Threads:"), "{function}");
    }
}

#[test]
fn the_header_lists_every_error_code_of_the_manual() {
    let header = page(HEADER);
    for name in ["proto-docs/protocol/protocol-2.md", "proto-docs/clients/README.md"] {
        let text = page(name);
        let section = text.split("\n## ").find(|it| it.starts_with("Errors\n")).unwrap();
        let items = section.lines().filter_map(|line| line.strip_prefix("- ")?.split(':').next());
        let codes = Vec::from_iter(items.flat_map(words).filter(|it| *it == it.to_uppercase()));
        assert!(codes.len() > 10, "{name}");
        for code in codes {
            assert!(header.contains(&format!("\"{code}\"")), "the header lacks {code}");
        }
    }
}

#[test]
fn the_csharp_file_declares_and_uses_the_whole_header() {
    let [header, csharp] = [HEADER, "proto-docs/clients/c/EMNetChain.cs"].map(|name| {
        let text = page(name);
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['/', '*']));
        Vec::from_iter(lines).join("\n")
    });
    let csharp = csharp.replace('\n', " ").replace('@', "");
    let expect = |text: String| assert!(csharp.contains(&text), "EMNetChain.cs lacks: {text}");
    let expect_use = |name: &str| {
        assert!(words(&csharp).filter(|word| *word == name).count() > 1, "{name} is unused");
    };
    let mut found = [0; 4];
    for item in header.split("\n\n").map(str::trim) {
        let body = item.split(['{', '}']).nth(1);
        if let Some(constant) = item.strip_prefix("#define EMNET_") {
            let (name, value) = constant.split_once(' ').unwrap();
            expect(format!(
                " {} = {};",
                pascal(name),
                value.replace("UINT64_MAX", "ulong.MaxValue")
            ));
            found[0] += 1;
        } else if let (Some(rest), Some(body)) = (item.strip_prefix("enum "), body) {
            let body = ["EMNET_EVENT_", "EMNET_OPTION_", "EMNET_"]
                .iter()
                .fold(body.trim().to_owned(), |body, prefix| body.replace(prefix, ""));
            let values = Vec::from_iter(body.lines().map(pascal)).join(" ");
            expect(format!("enum {} {{ {values} }}", pascal(words(rest).next().unwrap())));
            found[1] += 1;
        } else if let (Some(rest), Some(body)) = (item.strip_prefix("typedef struct "), body) {
            let fields = body.trim().lines().inspect(|field| expect_use(parse(field).2));
            let fields = String::from_iter(fields.map(|it| format!("public {}; ", by_value(it))));
            expect(format!(
                "Sequential)] public struct {} {{ {fields}}}",
                words(rest).next().unwrap()
            ));
            found[2] += 1;
        } else if let Some((head, list)) = item.strip_suffix(");").and_then(|it| it.split_once('('))
        {
            // A SafeHandle passes its raw pointer to the function that frees it.
            let convert = if head.ends_with("_free") { by_value } else { parameter };
            let list = Vec::from_iter(list.split(',').filter(|it| *it != "void").map(convert));
            expect(format!(
                "Cdecl)] public static extern {}({});",
                by_value(head),
                list.join(", ")
            ));
            expect_use(parse(head).2);
            found[3] += 1;
        }
    }
    let declared = ["public const ", "public enum ", "[StructLayout", "[DllImport"];
    assert_eq!(found, declared.map(|keyword| csharp.matches(keyword).count()));
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

fn pascal(name: &str) -> String {
    name.split('_').map(|word| word[..1].to_uppercase() + &word[1..].to_lowercase()).collect()
}

/// Returns the type, the depth of pointers and the name of a C declaration.
fn parse(declaration: &str) -> (&str, usize, &str) {
    let mut words = words(declaration).filter(|word| !["const", "struct"].contains(word));
    (words.next().unwrap(), declaration.matches('*').count(), words.next().unwrap())
}

fn csharp_type(c_type: &str, pointers: usize) -> &str {
    match c_type {
        _ if pointers > 0 => "IntPtr",
        "bool" => "byte",
        "emnet_event_kind" => "EmnetEventKind",
        "emnet_id" | "uint64_t" => "ulong",
        "emnet_result" => "EmnetResult",
        "emnet_side" => "EmnetSide",
        "emnet_text" => "IntPtr",
        "int32_t" => "int",
        "int8_t" => "sbyte",
        "size_t" => "UIntPtr",
        "uint32_t" => "uint",
        same => same,
    }
}

fn by_value(declaration: &str) -> String {
    let (c_type, pointers, name) = parse(declaration);
    format!("{} {name}", csharp_type(c_type, pointers))
}

fn parameter(declaration: &str) -> String {
    match parse(declaration) {
        (_, 0, _) => by_value(declaration),
        ("char", 1, name) => format!("byte[] {name}"),
        ("void", 1, name) => format!("ref byte {name}"),
        (handle @ ("emnet_call" | "emnet_node" | "emnet_options"), pointers, name) => {
            let direction = if pointers == 2 { "out " } else { "" };
            format!("{direction}{}Handle {name}", pascal(&handle["emnet_".len()..]))
        }
        (c_type, pointers, name) => format!("out {} {name}", csharp_type(c_type, pointers - 1)),
    }
}
