// Reloads a Mono domain ten times, as Unity's editor does. The scripts in it never dispose anything.
using System;
using System.IO;
using System.Linq;
using System.Threading;
using EMNetChain;

static class Reloads {
    const string Url = "emnet://localhost/reloads";
    static EmnetNode node;

    static void Repeat(Action action) {
        var hasStarted = new ManualResetEventSlim();
        new Thread(() => { for (hasStarted.Set(); ; Thread.Sleep(1)) action(); }).Start();
        hasStarted.Wait();
    }

    static void Play() {
        node = EmnetNode.Join(Url);
        // The player of the previous domain would be the host, if it were still a member.
        ulong id = node.Joined().Wait().Id;
        Eventually("an earlier player is the host", () => node.QueryHost().Wait().Id == id);
        Repeat(() => node.TryNextEvent(out var next, Emnet.Forever));
        Repeat(() => node.Linked().Wait());
        Repeat(() => node.BroadcastUnreliable(new byte[1]));
    }

    static void Eventually(string failure, Func<bool> condition) {
        for (int i = 0; !condition(); i++, Thread.Sleep(50))
            if (i == 400) throw new Exception(failure);
    }

    static int Count(string directory) => Directory.GetFileSystemEntries("/proc/self/" + directory).Length;

    static void RunInDomain(CrossAppDomainDelegate script) {
        var domain = AppDomain.CreateDomain("scripts");
        domain.DoCallBack(script);
        AppDomain.Unload(domain);
    }

    static void Main() {
        // Mono may start threads and open files of its own for its first domain.
        RunInDomain(() => Repeat(() => Emnet.Version.Any()));
        int threads = Count("task"), descriptors = Count("fd");
        for (int i = 0; i < 10; i++) {
            RunInDomain(Play);
            Eventually("a thread is left", () => Count("task") <= threads);
            Eventually("a descriptor is left", () => Count("fd") <= descriptors);
            Console.WriteLine("reloaded");
        }
        using (var last = EmnetNode.Join(Url))
            Eventually("a member is left", () => last.QueryMembers().Wait().Members.Count == 1);
    }
}
