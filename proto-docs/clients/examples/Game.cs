// The game loop of game.c in C#. Ctrl-C or Enter leaves the game.
//
//   mcs Game.cs EMNetChain.cs && LD_LIBRARY_PATH=PACKAGE/lib mono Game.exe emnet://127.0.0.1/arena NAME
//
// With a pool in the URL, such as emnet://127.0.0.1/arena~4~, the game joins by quick match.
using System;
using System.Threading;
using System.Threading.Tasks;
using EMNetChain;

static class Game {
    const int FrameMs = 33, LapFrames = 30, LeaveFrames = 15;
    const byte Position = (byte)'P', Lap = (byte)'L';

    static volatile bool isQuitting;

    // Players get a translation of an event's code. Its text is for the log.
    static string Translate(string code) {
        if (code == "NO_SERVICE") return "Connecting...";
        if (code == "CHAIN_FULL") return "The room is full. Waiting for a place...";
        if (code == "ROOM_FULL") return "The room is full.";
        return "Network error.";
    }

    static void Show(EmnetNode node, EmnetEvent e) {
        if (e.Kind == EmnetEventKind.Message && e.Bytes.Length == 2) {
            byte kind = e.Bytes[0], value = e.Bytes[1];
            if (kind == Lap) Console.WriteLine($"n{e.Id} has run lap {value}");
            if (kind == Position && value == LapFrames / 2) {
                var link = node.GetLinkStats(e.Id);
                Console.WriteLine($"n{e.Id} is halfway" + (link.HasValue ? $", ping {link.Value.RoundTripMs:0} ms" : ""));
            }
        }
        if (e.Kind == EmnetEventKind.Joined) Console.WriteLine($"{e.Member.Name} is n{e.Id}");
        if (e.Kind == EmnetEventKind.Left) Console.WriteLine($"n{e.Id} has left ({e.Code})");
        if (e.Kind == EmnetEventKind.Host) Console.WriteLine($"the host is n{e.Id}, in {node.Room}");
        if (e.Kind == EmnetEventKind.Gap) Console.WriteLine($"missed laps of n{e.Id}");
        if (e.Kind != EmnetEventKind.Down && e.Text != "") {
            Console.WriteLine(Translate(e.Code));
            Console.Error.WriteLine($"{e.Code}: {e.Text}");
        }
    }

    static int Play(EmnetNode node) {
        // Cancel keeps the process alive, so that the frame loop can leave. Mono raises this event only
        // in a terminal: with redirected input or output, Ctrl-C kills the process.
        Console.CancelKeyPress += (sender, press) => { press.Cancel = true; isQuitting = true; };
        Task.Run(() => { Console.ReadLine(); isQuitting = true; });
        for (int frame = 0, lapsSent = 0, framesLeaving = 0; framesLeaving <= LeaveFrames; frame++) {
            byte[] position = { Position, (byte)(frame % LapFrames) }, lap = { Lap, (byte)(lapsSent + 1) };
            node.BroadcastUnreliable(position);
            if (lapsSent < frame / LapFrames && node.Broadcast(lap) == EmnetResult.Ok) lapsSent++;
            // The frames go on while the node delivers its last messages. Without a network that takes
            // 15 seconds, so give up after half a second.
            if (isQuitting && framesLeaving++ == 0) node.Leave().Dispose();

            while (node.TryNextEvent(out var e)) {
                Show(node, e);
                if (e.Kind == EmnetEventKind.Ended) return e.Result == EmnetResult.Ok ? 0 : 1;
            }
            Thread.Sleep(FrameMs);
        }
        return 0;
    }

    static int Main(string[] args) {
        if (args.Length != 2) {
            Console.Error.WriteLine("usage: Game URL NAME");
            return 2;
        }
        using (var options = new EmnetOptions()) {
            options.Set(EmnetOption.Name, args[1]).Set(EmnetOption.WatchMembers, true).Set(EmnetOption.GraceMs, 10000);
            using (var node = EmnetNode.Join(args[0], options)) return Play(node);
        }
    }
}
