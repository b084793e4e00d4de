//! Tests `EMNetChain.cs` on .NET. CI skips this, because the SDK is too large to install.

use super::{CProject, DOCS, TESTS};
use crate::{
    manual::{blocks, page},
    support::{privileged::require, python::run_build_command},
    web::Desk,
};

/// Disables NuGet: the test network has no registry, and these programs need no package.
const SETTINGS: &str = r#"
export DOTNET_CLI_HOME=$PWD DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_GENERATE_ASPNET_CERTIFICATE=false
export MSBUILDDISABLENODEREUSE=1 UseSharedCompilation=false TreatWarningsAsErrors=true
echo '<configuration><packageSources><clear/></packageSources></configuration>' >nuget.config
"#;

#[test]
#[ignore = "needs root, nft, dnsmasq, g++, cmake, pkg-config, dotnet"]
fn the_csharp_file_and_its_game_run_on_dotnet() {
    require(&["dotnet"]);
    let project = CProject::with_debug_build();
    let desk = Desk::new("");
    let host = desk.net.host(1);
    let [.., game] = blocks::<4>(&page("proto-docs/clients/c/README.md"), "shell");
    // Unity uses the same compiler with an older version of C#, so build for C# 7.2.
    let interface = format!(
        "mkdir interface
         cp arena/arena.csproj {DOCS}/EMNetChain.cs '{TESTS}/Interface.cs' interface
         dotnet build interface -o interface/out \
             -p:LangVersion=7.2,Nullable=disable,ImplicitUsings=disable
         cp emnetchain/lib/libemnetchain.so interface/out\n"
    );
    for build in [game, interface] {
        let script = format!("cd '{}'{SETTINGS}{build}", project.0.path().display());
        run_build_command(host.command("sh").args(["-ec", &script]));
    }
    assert_eq!(project.start(host, "dotnet interface/out/arena.dll").succeed().output(), "");
    project.check_games(host, "env LANG=C.UTF-8 dotnet out/arena.dll");
}
