// Uses every method of EMNetChain.cs, as the manual describes it. It prints nothing unless it fails.
using System;
using System.Linq;
using System.Runtime.CompilerServices;
using System.Text;
using System.Threading;
using EMNetChain;

static class Interface {
    const int PatienceMs = 30000;

    static void Check(bool condition, [CallerLineNumber] int line = 0) {
        if (!condition) throw new Exception($"line {line}");
    }

    static EmnetException Fails(EmnetResult result, Action action, [CallerLineNumber] int line = 0) {
        try {
            action();
        } catch (EmnetException error) when (error.Result == result) {
            return error;
        }
        throw new Exception($"line {line}");
    }

    static EmnetEvent Expect(EmnetNode node, EmnetEventKind kind, [CallerLineNumber] int line = 0) {
        for (;;) {
            Check(node.TryNextEvent(out var next, PatienceMs), line);
            if (next.Kind == kind) return next;
        }
    }

    static EmnetAnswer Finish(EmnetCall call) {
        using (call) return call.Wait();
    }

    static byte[] Bytes(string text) => Encoding.UTF8.GetBytes(text);

    static string Text(byte[] bytes) => Encoding.UTF8.GetString(bytes);

    static EmnetNode Join(string name) {
        using (var options = new EmnetOptions().Set(EmnetOption.Name, name).Set(EmnetOption.WatchRoom, true)) {
            var node = EmnetNode.Join("emnet://127.0.0.1/csharp", options.Set(EmnetOption.GraceMs, 30000).Set(EmnetOption.TakeRequests, true));
            Check(Finish(node.Joined()).Id == node.Id && !node.Host.HasValue && node.StateVersion == null);
            Check(Expect(node, EmnetEventKind.Host).Epoch == node.Host.Value.Epoch && node.StateVersion == 0);
            return node;
        }
    }

    static void EverySendArrives(EmnetNode ada, EmnetNode zoe) {
        ulong to = zoe.Id.Value;
        Finish(ada.Linked());
        Finish(zoe.Linked());
        Check(ada.Broadcast(new ReadOnlySpan<byte>(Bytes("[all]"), 1, 3)) == EmnetResult.Ok);
        var message = Expect(zoe, EmnetEventKind.Message);
        Check(Text(message.Bytes) == "all" && message.IsBroadcast && message.Id == ada.Id && message.Member == null);
        Check(message.Key == Finish(ada.Joined()).Key && message.Key != "" && message.IsReliable);
        ada.SendTo(to, new byte[0], Emnet.Forever);
        Finish(ada.FlushTo(to));
        Check(Expect(zoe, EmnetEventKind.Message).Bytes.Length == 0);
        ada.SendToNeighbour(EmnetSide.Head, Bytes("next"));
        Check(Text(Expect(zoe, EmnetEventKind.Message).Bytes) == "next");
        do ada.BroadcastUnreliable(Bytes("any"));
        while (!zoe.TryNextEvent(out message, 100) || Text(message.Bytes) != "any");
        Check(message.IsBroadcast && !message.IsReliable);
        do ada.SendUnreliableTo(to, Bytes("you"));
        while (!zoe.TryNextEvent(out message, 100) || Text(message.Bytes) != "you");
        Check(!message.IsBroadcast);
        Check(SpinWait.SpinUntil(() => ada.GetLinkStats(to)?.RoundTripMs > 0, PatienceMs));
        Check(!ada.GetLinkStats(999999).HasValue && ada.Rejected == 0);
        var call = ada.Request(to, Bytes("ping"));
        var request = Expect(zoe, EmnetEventKind.Request);
        Check(Text(request.Bytes) == "ping" && zoe.Respond(request, Bytes("pong"), PatienceMs) == EmnetResult.Ok);
        Check(Text(Finish(call).Bytes) == "pong");
        call = ada.Request(to, Bytes("ping"));
        zoe.Reject(Expect(zoe, EmnetEventKind.Request), "not now", PatienceMs);
        var rejection = Fails(EmnetResult.Rejected, () => Finish(call));
        Check(rejection.Message == "not now" && rejection.Answer.MayBeHandled);
        ada.SendTo(999999, Bytes("lost"));
        Check(Fails(EmnetResult.NotReceived, () => Finish(ada.Flush())).Answer.Messages == 1);
    }

    static void TheHostRunsItsRoom(EmnetNode ada, EmnetNode zoe) {
        var members = Finish(zoe.QueryMembers()).Members;
        Check(members.Select(member => member.Name).SequenceEqual(new[] { "ada", "zoë" }) && members[1].Moderate == null);
        Check(Finish(zoe.QueryHost()).Id == ada.Id && zoe.Host.Value.Id == ada.Id);
        ulong version = Finish(ada.SetState(ada.Host.Value.Epoch, 0, Bytes("one"))).Version;
        Check(Expect(zoe, EmnetEventKind.State).Version == version && zoe.StateVersion == version);
        Check(Text(Finish(zoe.QueryState()).Bytes) == "one");
        zoe.SetData("ready").Dispose();
        Check(Expect(ada, EmnetEventKind.Updated).Member.Data == "ready");
        Finish(zoe.SetAccessToken(""));
        Check(!Finish(zoe.QueryClosed()).IsClosed);
        Finish(ada.SetClosed(true));
        Check(Finish(zoe.QueryClosed()).IsClosed);
        using (var late = EmnetNode.Join("emnet://127.0.0.1/csharp")) Check(Expect(late, EmnetEventKind.Ended).Code == "ROOM_CLOSED");
        Finish(ada.RemoveMember(zoe.Id.Value, "idle"));
        var last = Expect(zoe, EmnetEventKind.Ended);
        Check(last.Result == EmnetResult.Refused && last.Code == "REMOVED" && last.Text.Contains("idle"));
        Check(!zoe.TryNextEvent(out last, Emnet.Forever));
        Fails(EmnetResult.Refused, () => Finish(zoe.Detach()));
        Finish(ada.Leave());
        Check(ada.Broadcast(Bytes("late")) == EmnetResult.Ended);
    }

    static void ADisposedNodeHasEnded(EmnetNode node) {
        node.Dispose();
        Check(node.Id == null && !node.Host.HasValue && node.StateVersion == null);
        Check(!node.GetLinkStats(1).HasValue && node.Rejected == 0);
        foreach (var call in new[] { node.Leave(), node.Detach(), node.Flush(), node.SetData("late") })
            Fails(EmnetResult.Ended, () => Finish(call));
    }

    static void BadInputThrows(EmnetNode node) {
        Check(Fails(EmnetResult.TooLarge, () => node.BroadcastUnreliable(new byte[1181])).Message.Contains("1180"));
        Check(Fails(EmnetResult.Invalid, () => new EmnetOptions().Set((EmnetOption)9999, true)).Message.Contains(Emnet.Version));
        Fails(EmnetResult.Invalid, () => EmnetNode.Join("emnet://127.0.0.1/a\0b"));
        Fails(EmnetResult.Invalid, () => node.SetData(null));
        var state = new byte[1 << 26];
        var text = new string('x', 1 << 25);
        long before = GC.GetAllocatedBytesForCurrentThread();
        Check(Fails(EmnetResult.TooLarge, () => node.SetState(0, 0, state)).Message.Contains("16384"));
        Check(Fails(EmnetResult.TooLarge, () => Finish(node.SetData(text))).Message.Contains("256"));
        Check(GC.GetAllocatedBytesForCurrentThread() - before < 1 << 22);
        Fails(EmnetResult.Invalid, () => node.SendTo(Emnet.Nobody, Bytes("x")));
    }

    static void FramesMakeNoGarbageAndDisposeEndsReaders() {
        var node = EmnetNode.Join("emnet://127.0.0.1:8099");
        Check(Expect(node, EmnetEventKind.Status).Code == "NO_SERVICE");
        var joined = node.Joined();
        Check(!joined.TryGetAnswer(out var answer, 120));
        byte[] position = { 1 };
        long leastGarbage = long.MaxValue;
        // The first frame creates delegates, and any frame may get an event.
        for (int frame = 0; frame < 10; frame++) {
            long before = GC.GetAllocatedBytesForCurrentThread();
            node.TryNextEvent(out var next);
            node.BroadcastUnreliable(position);
            Check(node.Id == null && !joined.TryGetAnswer(out answer));
            leastGarbage = Math.Min(leastGarbage, GC.GetAllocatedBytesForCurrentThread() - before);
        }
        Check(leastGarbage == 0);

        var readers = Enumerable.Range(0, 3).Select(i => new Thread(() => {
            while (node.TryNextEvent(out var next, Emnet.Forever)) { }
        })).ToList();
        readers.ForEach(reader => reader.Start());
        Check(!readers[0].Join(120));
        node.Dispose();
        Check(readers.All(reader => reader.Join(PatienceMs)) && node.Broadcast(position) == EmnetResult.Ended);
        Fails(EmnetResult.Ended, () => Finish(joined));
    }

    static void Main() {
        using (EmnetNode ada = Join("ada"), zoe = Join("zoë")) {
            BadInputThrows(ada);
            EverySendArrives(ada, zoe);
            TheHostRunsItsRoom(ada, zoe);
            ADisposedNodeHasEnded(ada);
        }
        FramesMakeNoGarbageAndDisposeEndsReaders();
    }
}
