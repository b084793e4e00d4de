// The game loop of game.c in C#, by P/Invoke. Enter leaves the game.
//
//   mcs Game.cs && LD_LIBRARY_PATH=PACKAGE/lib mono Game.exe emnet://127.0.0.1/arena NAME
using System;
using System.Runtime.InteropServices;
using System.Threading;
using System.Threading.Tasks;
using static Emnet;

// The part of emnetchain.h that this game needs. On 32-bit Windows, add CallingConvention.Cdecl.
static class Emnet {
    const string Library = "emnetchain";
    const UnmanagedType Utf8 = UnmanagedType.LPUTF8Str;
    public enum Result { Ok = 0, Again = 1, Ended = 4 }
    public enum Option { Name = 2, GraceMs = 100, WatchMembers = 200 }
    public enum Kind { Message = 1, Gap = 2, Ended = 5, Joined = 6, Left = 7, Host = 8, Down = 16 }

    // The library allocates events and members, so their later fields may be left out.
    [StructLayout(LayoutKind.Sequential)]
    public struct Event { public Kind Kind; public Result Result; public ulong Id; public IntPtr Data, Size, Text, Code, Key, Member; }
    [StructLayout(LayoutKind.Sequential)]
    public struct Member { public ulong Id; public IntPtr Name; }
    [StructLayout(LayoutKind.Sequential)]
    public struct LinkStats { public double RoundTripMs, Loss; public ulong QueuedBytes, IsRelayed; }

    // Not `string`, because the runtime would free the library's text.
    [DllImport(Library)] public static extern IntPtr emnet_last_error();
    [DllImport(Library)] public static extern Result emnet_options_new(out IntPtr options);
    [DllImport(Library)] public static extern Result emnet_options_set_text(IntPtr options, Option option, [MarshalAs(Utf8)] string value);
    [DllImport(Library)] public static extern Result emnet_options_set_number(IntPtr options, Option option, ulong value);
    [DllImport(Library)] public static extern void emnet_options_free(IntPtr options);
    [DllImport(Library)] public static extern Result emnet_join([MarshalAs(Utf8)] string url, IntPtr options, out IntPtr node);
    [DllImport(Library)] public static extern Result emnet_broadcast(IntPtr node, byte[] data, IntPtr size, int timeoutMs);
    [DllImport(Library)] public static extern Result emnet_broadcast_unreliable(IntPtr node, byte[] data, IntPtr size);
    [DllImport(Library)] public static extern Result emnet_next_event(IntPtr node, int timeoutMs, out IntPtr next);
    [DllImport(Library)] public static extern void emnet_event_free(IntPtr next);
    [DllImport(Library)] public static extern Result emnet_get_link_stats(IntPtr node, ulong member, out LinkStats stats, IntPtr size);
    [DllImport(Library)] public static extern Result emnet_leave(IntPtr node, IntPtr call);
    [DllImport(Library)] public static extern void emnet_node_free(IntPtr node);
}

static class Game {
    const int FrameMs = 33, LapFrames = 30;
    const byte Position = (byte)'P', Lap = (byte)'L';

    static string Text(IntPtr text) => Marshal.PtrToStringUTF8(text);

    // Returns false if the function should be tried in a later frame, or the last event is near.
    static bool Check(Result result) {
        if (result == Result.Ok || result == Result.Again || result == Result.Ended) return result == Result.Ok;
        throw new InvalidOperationException(Text(emnet_last_error()));
    }

    static void Show(IntPtr node, Event e) {
        if (e.Kind == Kind.Message && (long)e.Size == 2) {
            byte kind = Marshal.ReadByte(e.Data, 0), value = Marshal.ReadByte(e.Data, 1);
            if (kind == Lap) Console.WriteLine($"n{e.Id} has run lap {value}");
            if (kind == Position && value == LapFrames / 2) {
                var found = emnet_get_link_stats(node, e.Id, out var link, (IntPtr)Marshal.SizeOf<LinkStats>());
                Console.WriteLine($"n{e.Id} is halfway" + (found == Result.Ok ? $", ping {link.RoundTripMs:0} ms" : ""));
            }
        }
        if (e.Kind == Kind.Joined) Console.WriteLine($"{Text(Marshal.PtrToStructure<Member>(e.Member).Name)} is n{e.Id}");
        if (e.Kind == Kind.Left) Console.WriteLine($"n{e.Id} has left ({Text(e.Code)})");
        if (e.Kind == Kind.Host) Console.WriteLine($"the host is n{e.Id}");
        if (e.Kind == Kind.Gap) Console.WriteLine($"missed laps of n{e.Id}");
        if (e.Kind != Kind.Down && Text(e.Text) != "") Console.Error.WriteLine(Text(e.Text));
    }

    static int Main(string[] args) {
        if (args.Length != 2) {
            Console.Error.WriteLine("usage: Game.exe URL NAME");
            return 2;
        }
        var quit = Task.Run(() => Console.ReadLine());
        Check(emnet_options_new(out var options));
        Check(emnet_options_set_text(options, Option.Name, args[1]));
        Check(emnet_options_set_number(options, Option.WatchMembers, 1));
        Check(emnet_options_set_number(options, Option.GraceMs, 10000));
        Check(emnet_join(args[0], options, out var node));
        emnet_options_free(options);

        int status = -1;
        for (int frame = 0, lapsSent = 0; status < 0; frame++) {
            byte[] position = { Position, (byte)(frame % LapFrames) }, lap = { Lap, (byte)(lapsSent + 1) };
            Check(emnet_broadcast_unreliable(node, position, (IntPtr)position.Length));
            if (lapsSent < frame / LapFrames && Check(emnet_broadcast(node, lap, (IntPtr)lap.Length, 0))) lapsSent++;
            if (quit.IsCompleted) Check(emnet_leave(node, IntPtr.Zero));

            while (Check(emnet_next_event(node, 0, out var next))) {
                var e = Marshal.PtrToStructure<Event>(next);
                Show(node, e);
                if (e.Kind == Kind.Ended) status = e.Result == Result.Ok ? 0 : 1;
                emnet_event_free(next);
            }
            Thread.Sleep(FrameMs);
        }
        emnet_node_free(node);
        return status;
    }
}
