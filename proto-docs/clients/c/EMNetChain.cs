// The EMNetChain client for C#. Add this file to your project, and ship the shared library with it.
// README.md is the manual, and emnetchain.h documents the function behind each method.
//
// The file needs C# 7.2 and .NET Standard 2.1. It has no unsafe code and no callbacks.
#if NET5_0_OR_GREATER
// Warnings about nullable references, which C# 7.2 cannot annotate.
#pragma warning disable CS8600, CS8601, CS8603, CS8604, CS8618, CS8625
#endif
using System;
using System.Collections.Generic;
using System.Diagnostics;
using System.Runtime.InteropServices;
using System.Text;
using static EMNetChain.EmnetNative;

namespace EMNetChain {
    /// <summary>The limits and the version of the library.</summary>
    public static class Emnet {
        /// <summary>An id that no member has.</summary>
        public const ulong Nobody = ulong.MaxValue;
        /// <summary>A timeout without a limit. The default timeout, 0, never waits.</summary>
        public const int Forever = -1;
        public const int ReliableBytesMax = 16777216;
        public const int UnreliableBytesMax = 1180;
        public const int NeighbourBytesMax = 1200;
        public const int StateBytesMax = 16384;
        public const int RoomSize = 65;

        public static string Version => ReadText(emnet_version());
    }

    /// <summary>See emnet_result. Treat an unknown value as a failure.</summary>
    public enum EmnetResult {
        Ok = 0,
        Again = 1,
        Invalid = 2,
        TooLarge = 3,
        Ended = 4,
        Refused = 5,
        UnknownHost = 6,
        System = 7,
        Internal = 8,
        NoLink = 9,
        Lost = 20,
        NotReceived = 21,
        Alone = 22,
        Unconfirmed = 23,
        NotHost = 40,
        Conflict = 41,
        NoSuchMember = 42,
        Forbidden = 43,
        Full = 44,
        Busy = 45,
        Disabled = 46,
        Unsupported = 47,
        Unavailable = 48,
        Rejected = 60,
        Timeout = 61,
        Gone = 62,
        NoHandler = 63,
    }

    /// <summary>See emnet_event_kind for the fields and codes of each kind. Ignore an unknown kind.</summary>
    public enum EmnetEventKind {
        Message = 1,
        Gap = 2,
        Unreached = 3,
        Status = 4,
        Ended = 5,
        Joined = 6,
        Left = 7,
        Host = 8,
        Updated = 9,
        State = 10,
        Away = 11,
        Back = 12,
        WatchFailed = 13,
        Up = 14,
        Link = 15,
        Down = 16,
        Request = 17,
    }

    /// <summary>A neighbour in the chain: the tail joined earlier, and the head later.</summary>
    public enum EmnetSide {
        NoSide = 0,
        Tail = 1,
        Head = 2,
    }

    /// <summary>See emnet_option for the type and the default of each option.</summary>
    public enum EmnetOption {
        Room = 1,
        Name = 2,
        Data = 3,
        Token = 4,
        AccessToken = 5,
        CaFile = 6,
        SecretFile = 7,
        ExcludeNetworks = 8,
        GraceMs = 100,
        UnreliableRate = 101,
        EventQueueBytes = 102,
        Seats = 103,
        WatchMembers = 200,
        WatchRoom = 201,
        WatchAway = 202,
        WatchDelivery = 203,
        Strict = 204,
        RequireEncryption = 205,
        DirectLinks = 206,
        Receive = 207,
        QuickMatch = 208,
        TakeRequests = 209,
    }

    /// <summary>A failure. Translate its Result for players; its Message is for the log.</summary>
    public sealed class EmnetException : Exception {
        public EmnetResult Result { get; }
        /// <summary>The answer of a failed call, such as the details of a failed flush; or null.</summary>
        public EmnetAnswer Answer { get; }

        internal EmnetException(EmnetResult result, string message, EmnetAnswer answer = null) : base(message) {
            Result = result;
            Answer = answer;
        }
    }

    /// <summary>The options of a join. They may be disposed as soon as Join has returned.</summary>
    public sealed class EmnetOptions : IDisposable {
        internal readonly OptionsHandle Handle;

        public EmnetOptions() { Check(emnet_options_new(out Handle)); }

        public EmnetOptions Set(EmnetOption option, string text) {
            lock (Handle) Check(emnet_options_set_text(Handle, (int)option, Utf8(text)));
            return this;
        }

        public EmnetOptions Set(EmnetOption option, ulong number) {
            lock (Handle) Check(emnet_options_set_number(Handle, (int)option, number));
            return this;
        }

        public EmnetOptions Set(EmnetOption option, bool flag) => Set(option, flag ? 1UL : 0UL);

        public void Dispose() => Handle.Dispose();
    }

    /// <summary>
    /// A member of one room. Any thread may use or dispose it. Keep a reference while you play,
    /// because the garbage collector ends a node as Dispose does.
    /// </summary>
    public sealed class EmnetNode : IDisposable {
        readonly NodeHandle handle;

        EmnetNode(NodeHandle handle) { this.handle = handle; }

        /// <summary>Starts to join a room, such as "emnet://chain.example/blue", and returns at once.</summary>
        public static EmnetNode Join(string url, EmnetOptions options = null) {
            if (options == null) using (var defaults = new EmnetOptions()) return Join(url, defaults);
            lock (options.Handle) {
                Check(emnet_join(Utf8(url), options.Handle, out var node));
                return new EmnetNode(node);
            }
        }

        /// <summary>This node's id, or null until the service has accepted it.</summary>
        public ulong? Id => Read(0, (NodeHandle node, int _, out ulong id) => emnet_get_id(node, out id));

        /// <summary>The room's name, such as "duel~4~17", or null until the service has accepted the node.</summary>
        public string Room {
            get {
                var name = new byte[Emnet.RoomSize];
                var length = Read(name, (NodeHandle node, byte[] buffer, out int count) => {
                    var result = emnet_get_room(node, buffer, (UIntPtr)buffer.Length);
                    count = Array.IndexOf(buffer, (byte)0);
                    return result;
                });
                return length.HasValue ? Encoding.ASCII.GetString(name, 0, length.Value) : null;
            }
        }

        /// <summary>The host of the latest Host event that you have taken, or null. Needs WatchMembers.</summary>
        public EmnetHost? Host =>
            Read(0, (NodeHandle node, int _, out EmnetHost host) => emnet_get_host(node, out host.Id, out host.Epoch));

        /// <summary>The version of the latest State event that you have taken, or null. Needs WatchRoom.</summary>
        public ulong? StateVersion =>
            Read(0, (NodeHandle node, int _, out ulong version) => emnet_get_state_version(node, out version));

        /// <summary>How many frames the node has dropped for a wrong signature or seal.</summary>
        public ulong Rejected =>
            Read(0, (NodeHandle node, int _, out ulong count) => emnet_get_rejected(node, out count)) ?? 0;

        /// <summary>Returns the state of the link to a member, or null if there is no link.</summary>
        public EmnetLinkStats? GetLinkStats(ulong member) {
            var found = Read(member, (NodeHandle node, ulong id, out emnet_link_stats stats) =>
                emnet_get_link_stats(node, id, out stats, (UIntPtr)Marshal.SizeOf<emnet_link_stats>()));
            return found.HasValue ? new EmnetLinkStats(found.Value) : (EmnetLinkStats?)null;
        }

        /// <summary>
        /// Takes the next event. Returns false if there is none within the timeout, after the Ended
        /// event, and once the node is disposed. Finding no event allocates nothing.
        /// </summary>
        public bool TryNextEvent(out EmnetEvent next, int timeoutMs = 0) {
            next = null;
            var result = EmnetResult.Again;
            try {
                for (var wait = new SlicedWait(timeoutMs); wait.Continues(result, out int sliceMs);)
                    result = Invoke(handle, sliceMs, TakeEvent, out next);
            } catch (ObjectDisposedException) {
                return false;
            }
            return CheckPoll(result) == EmnetResult.Ok;
        }

        /// <summary>
        /// Sends reliably to every other member. Every send returns Ok if the message is accepted, Again
        /// if you should retry later, and Ended if the node is leaving, has ended or is disposed.
        /// </summary>
        public EmnetResult Broadcast(ReadOnlySpan<byte> message, int timeoutMs = 0) =>
            Send(0, message, timeoutMs, (NodeHandle node, int _, ref byte data, UIntPtr size, int ms) =>
                emnet_broadcast(node, ref data, size, ms));

        /// <summary>Like Broadcast, privately to one member.</summary>
        public EmnetResult SendTo(ulong member, ReadOnlySpan<byte> message, int timeoutMs = 0) =>
            Send(member, message, timeoutMs, (NodeHandle node, ulong to, ref byte data, UIntPtr size, int ms) =>
                emnet_send_to(node, to, ref data, size, ms));

        /// <summary>Like Broadcast, to one neighbour.</summary>
        public EmnetResult SendToNeighbour(EmnetSide side, ReadOnlySpan<byte> message, int timeoutMs = 0) =>
            Send((int)side, message, timeoutMs, (NodeHandle node, int to, ref byte data, UIntPtr size, int ms) =>
                emnet_send_to_neighbour(node, to, ref data, size, ms));

        /// <summary>Sends to every other member, like UDP. It never returns Again.</summary>
        public EmnetResult BroadcastUnreliable(ReadOnlySpan<byte> message) =>
            Send(0, message, 0, (NodeHandle node, int _, ref byte data, UIntPtr size, int ms) =>
                emnet_broadcast_unreliable(node, ref data, size));

        /// <summary>Like BroadcastUnreliable, privately to one member.</summary>
        public EmnetResult SendUnreliableTo(ulong member, ReadOnlySpan<byte> message) =>
            Send(member, message, 0, (NodeHandle node, ulong to, ref byte data, UIntPtr size, int ms) =>
                emnet_send_unreliable_to(node, to, ref data, size));

        /// <summary>Calls a member. The answer has its Bytes; that of a failed call has MayBeHandled.</summary>
        public EmnetCall Request(ulong member, ReadOnlySpan<byte> message, uint limitMs = 30000) {
            byte[] copy = message.Slice(0, Math.Min(message.Length, Emnet.ReliableBytesMax + 1)).ToArray();
            return Start((NodeHandle node, out CallHandle call) =>
                emnet_request(node, member, ref FirstByte(copy), (UIntPtr)copy.Length, limitMs, out call));
        }

        /// <summary>Answers a Request event, now or in a later frame. The results are those of SendTo.</summary>
        public EmnetResult Respond(EmnetEvent request, ReadOnlySpan<byte> answer, int timeoutMs = 0) =>
            Send(request, answer, timeoutMs, (NodeHandle node, EmnetEvent it, ref byte data, UIntPtr size, int ms) =>
                emnet_respond(node, it.Id, it.Request, ref data, size, ms));

        /// <summary>Like Respond, but the call fails with Rejected and this reason.</summary>
        public EmnetResult Reject(EmnetEvent request, string reason, int timeoutMs = 0) =>
            Send(request, ReadOnlySpan<byte>.Empty, timeoutMs, (NodeHandle node, EmnetEvent it, ref byte data, UIntPtr size, int ms) =>
                emnet_reject(node, it.Id, it.Request, Utf8(reason), ms));

        /// <summary>Finishes when the service has accepted the node. The answer has Id and Key.</summary>
        public EmnetCall Joined() => Start(emnet_joined);

        /// <summary>Finishes when a link to a neighbour is up.</summary>
        public EmnetCall Linked() => Start(emnet_linked);

        /// <summary>Finishes when every recipient has the reliable messages sent so far.</summary>
        public EmnetCall Flush() => Start(emnet_flush);

        /// <summary>Like Flush, for the messages of SendTo to one member.</summary>
        public EmnetCall FlushTo(ulong member) =>
            Start((NodeHandle node, out CallHandle call) => emnet_flush_to(node, member, out call));

        /// <summary>The answer has Members.</summary>
        public EmnetCall QueryMembers() => Start(emnet_members);

        /// <summary>The answer has the host's Id and Epoch.</summary>
        public EmnetCall QueryHost() => Start(emnet_host);

        /// <summary>The answer has the room's state in Bytes, and its Version.</summary>
        public EmnetCall QueryState() => Start(emnet_state);

        /// <summary>The answer has IsClosed: whether the room is closed to newcomers.</summary>
        public EmnetCall QueryClosed() => Start(emnet_is_closed);

        /// <summary>As the host of an epoch, replaces a version of the state. The answer has the new Version.</summary>
        public EmnetCall SetState(ulong epoch, ulong version, ReadOnlySpan<byte> state) {
            // One byte over the limit is enough for the library to refuse the state.
            byte[] copy = state.Slice(0, Math.Min(state.Length, Emnet.StateBytesMax + 1)).ToArray();
            return Start((NodeHandle node, out CallHandle call) =>
                emnet_set_state(node, epoch, version, ref FirstByte(copy), (UIntPtr)copy.Length, out call));
        }

        /// <summary>Replaces this member's data.</summary>
        public EmnetCall SetData(string data) =>
            Start((NodeHandle node, out CallHandle call) => emnet_set_data(node, Utf8(data), out call));

        /// <summary>As the host or a moderator, removes a member.</summary>
        public EmnetCall RemoveMember(ulong member, string reason, uint banMs = 0) =>
            Start((NodeHandle node, out CallHandle call) => emnet_remove_member(node, member, Utf8(reason), banMs, out call));

        /// <summary>As the host or a moderator, closes the room to newcomers, or opens it.</summary>
        public EmnetCall SetClosed(bool isClosed) =>
            Start((NodeHandle node, out CallHandle call) => emnet_set_closed(node, Convert.ToByte(isClosed), out call));

        /// <summary>Replaces the access token, for the next time that the node connects.</summary>
        public EmnetCall SetAccessToken(string token) =>
            Start((NodeHandle node, out CallHandle call) => emnet_set_access_token(node, Utf8(token), out call));

        /// <summary>Delivers the remaining messages and leaves. The node must still be disposed.</summary>
        public EmnetCall Leave() => Start(emnet_leave);

        /// <summary>Like Leave, but a node with the same SecretFile resumes with this node's id.</summary>
        public EmnetCall Detach() => Start(emnet_detach);

        /// <summary>
        /// Ends the node as emnet_node_free does, in at most about 2 seconds. If other threads are
        /// waiting in the node, they return, and the last of them ends it. Afterwards, the getters return
        /// null or 0, and a method that starts a call does nothing: its call fails with Ended.
        /// </summary>
        public void Dispose() => handle.Dispose();

        delegate EmnetResult Starter(NodeHandle node, out CallHandle call);
        delegate EmnetResult Sender<T>(NodeHandle node, T to, ref byte data, UIntPtr size, int timeoutMs);

        // An event is copied and freed at once. A SafeHandle for it would be garbage in every empty poll.
        static readonly Function<NodeHandle, int, EmnetEvent> TakeEvent = (NodeHandle node, int ms, out EmnetEvent next) => {
            var result = emnet_next_event(node, ms, out var pointer);
            next = null;
            if (result == EmnetResult.Ok) try { next = new EmnetEvent(pointer); } finally { emnet_event_free(pointer); }
            return result;
        };

        TOut? Read<TIn, TOut>(TIn input, Function<NodeHandle, TIn, TOut> read) where TOut : struct {
            try {
                var result = Invoke(handle, input, read, out var value);
                if (result == EmnetResult.Again || result == EmnetResult.NoLink) return null;
                Check(result);
                return value;
            } catch (ObjectDisposedException) {
                return null;
            }
        }

        EmnetCall Start(Starter starter) {
            try {
                Check(Invoke(handle, starter, (NodeHandle node, Starter start, out CallHandle call) => start(node, out call), out var started));
                return new EmnetCall(started);
            } catch (ObjectDisposedException) {
                return new EmnetCall(null);
            }
        }

        EmnetResult Send<T>(T to, ReadOnlySpan<byte> message, int timeoutMs, Sender<T> send) {
            var result = EmnetResult.Again;
            try {
                for (var wait = new SlicedWait(timeoutMs); wait.Continues(result, out int sliceMs);) {
                    // As in Invoke, which cannot take a span.
                    handle.ThrowIfDisposed();
                    try { } finally { result = send(handle, to, ref FirstByte(message), (UIntPtr)message.Length, sliceMs); }
                }
            } catch (ObjectDisposedException) {
                return EmnetResult.Ended;
            }
            return CheckPoll(result);
        }

        // A node can end at any moment, so a frame loop learns that from the last event, not from an exception.
        static EmnetResult CheckPoll(EmnetResult result) {
            if (result != EmnetResult.Again && result != EmnetResult.Ended) Check(result);
            return result;
        }
    }

    /// <summary>
    /// A request that is under way, or has finished. Disposing it cancels a flush or a query, whereas a
    /// change of the room and leaving continue.
    /// </summary>
    public sealed class EmnetCall : IDisposable {
        // Null if the node was disposed before the call could start.
        readonly CallHandle handle;

        internal EmnetCall(CallHandle handle) { this.handle = handle; }

        /// <summary>Returns false if the call is unfinished after the timeout, and throws if it has failed.</summary>
        public bool TryGetAnswer(out EmnetAnswer answer, int timeoutMs = 0) {
            if (handle == null) throw new EmnetException(EmnetResult.Ended, "the node is disposed");
            answer = null;
            var result = EmnetResult.Again;
            for (var wait = new SlicedWait(timeoutMs); wait.Continues(result, out int sliceMs);)
                result = Invoke(handle, sliceMs, CopyAnswer, out answer);
            if (result != EmnetResult.Again) Check(result, answer);
            return result == EmnetResult.Ok;
        }

        /// <summary>Blocks until the call has finished, and throws if it has failed.</summary>
        public EmnetAnswer Wait() {
            TryGetAnswer(out var answer, Emnet.Forever);
            return answer;
        }

        public void Dispose() => handle?.Dispose();

        static readonly Function<CallHandle, int, EmnetAnswer> CopyAnswer = (CallHandle call, int ms, out EmnetAnswer answer) => {
            // The answer belongs to the call, which no other thread may free during the copy.
            bool isHeld = false;
            try {
                call.DangerousAddRef(ref isHeld);
                var result = emnet_call_wait(call, ms, out var pointer);
                answer = pointer == IntPtr.Zero ? null : new EmnetAnswer(pointer);
                return result;
            } finally {
                if (isHeld) call.DangerousRelease();
            }
        };
    }

    /// <summary>A copy of an emnet_event. Fields that its kind does not set are zero, empty or Nobody.</summary>
    public sealed class EmnetEvent {
        public readonly EmnetEventKind Kind;
        public readonly EmnetResult Result;
        public readonly ulong Id, Epoch, Version, Messages, Request;
        public readonly byte[] Bytes;
        public readonly string Text, Code, Key;
        /// <summary>The member that has joined or changed, or null.</summary>
        public readonly EmnetMember Member;
        public readonly EmnetSide Side;
        public readonly bool IsBroadcast, IsFinal, IsRelayed, IsEncrypted, IsReliable;

        internal EmnetEvent(IntPtr pointer) {
            var raw = Marshal.PtrToStructure<emnet_event>(pointer);
            Kind = raw.kind;
            Result = raw.result;
            Id = raw.id;
            Epoch = raw.epoch;
            Version = raw.version;
            Messages = raw.messages;
            Bytes = ReadBytes(raw.bytes);
            Text = ReadText(raw.text);
            Code = ReadText(raw.code);
            Key = ReadText(raw.key);
            Member = raw.member == IntPtr.Zero ? null : new EmnetMember(raw.member);
            Side = raw.side;
            IsBroadcast = raw.is_broadcast != 0;
            IsFinal = raw.is_final != 0;
            IsRelayed = raw.is_relayed != 0;
            IsEncrypted = raw.is_encrypted != 0;
            IsReliable = raw.is_reliable != 0;
            Request = raw.request;
        }
    }

    /// <summary>A copy of an emnet_answer. The method that starts a call names the fields that it sets.</summary>
    public sealed class EmnetAnswer {
        public readonly ulong Id, Epoch, Version, Messages;
        public readonly byte[] Bytes;
        public readonly IReadOnlyList<EmnetMember> Members;
        public readonly string Key;
        public readonly bool IsExpected, IsClosed, MayBeHandled;

        internal EmnetAnswer(IntPtr pointer) {
            var raw = Marshal.PtrToStructure<emnet_answer>(pointer);
            Id = raw.id;
            Epoch = raw.epoch;
            Version = raw.version;
            Messages = raw.messages;
            Bytes = ReadBytes(raw.bytes);
            var members = new EmnetMember[(int)raw.members.count];
            for (int i = 0; i < members.Length; i++)
                members[i] = new EmnetMember(Marshal.ReadIntPtr(raw.members.items, i * IntPtr.Size));
            Members = members;
            Key = ReadText(raw.key);
            IsExpected = raw.is_expected != 0;
            IsClosed = raw.is_closed != 0;
            MayBeHandled = raw.may_be_handled != 0;
        }
    }

    /// <summary>A copy of an emnet_member.</summary>
    public sealed class EmnetMember {
        public readonly ulong Id;
        public readonly string Name, Data, Key, User;
        /// <summary>Whether it may remove members and close the room. Null means: while it is the host.</summary>
        public readonly bool? Moderate;
        public readonly bool IsExclusive, IsAway, MayWrite;

        internal EmnetMember(IntPtr pointer) {
            var raw = Marshal.PtrToStructure<emnet_member>(pointer);
            Id = raw.id;
            Name = ReadText(raw.name);
            Data = ReadText(raw.data);
            Key = ReadText(raw.key);
            User = ReadText(raw.user);
            Moderate = raw.moderate < 0 ? (bool?)null : raw.moderate != 0;
            IsExclusive = raw.is_exclusive != 0;
            IsAway = raw.is_away != 0;
            MayWrite = raw.may_write != 0;
        }
    }

    /// <summary>The host of a room. The epoch rises with each change of host.</summary>
    public struct EmnetHost {
        public ulong Id, Epoch;
    }

    /// <summary>A copy of an emnet_link_stats.</summary>
    public struct EmnetLinkStats {
        public readonly double RoundTripMs, Loss;
        public readonly ulong QueuedBytes;
        public readonly bool IsRelayed;

        internal EmnetLinkStats(emnet_link_stats raw) {
            RoundTripMs = raw.round_trip_ms;
            Loss = raw.loss;
            QueuedBytes = raw.queued_bytes;
            IsRelayed = raw.is_relayed != 0;
        }
    }

    static class EmnetNative {
#if UNITY_IOS && !UNITY_EDITOR
        const string Library = "__Internal";
#else
        const string Library = "emnetchain";
#endif
        // The library refuses every longer text, and reads no more of it.
        const int ArgumentBytesMax = 65536;
        static readonly byte[] Placeholder = new byte[1];

        public delegate EmnetResult Function<THandle, TIn, TOut>(THandle handle, TIn input, out TOut output);

        // Mono aborts threads when it unloads a domain. An abort during a native call would leave the
        // handle marked as in use, so it would never be freed. A finally block postpones the abort.
        public static EmnetResult Invoke<THandle, TIn, TOut>(
            THandle handle, TIn input, Function<THandle, TIn, TOut> function, out TOut output
        ) where THandle : OwnedHandle {
            EmnetResult result;
            handle.ThrowIfDisposed();
            try { } finally { result = function(handle, input, out output); }
            return result;
        }

        // Divides a timeout into short native waits, because neither Dispose nor an abort can interrupt one.
        public struct SlicedWait {
            const int SliceMs = 50;
            readonly int timeoutMs;
            readonly long start;
            bool hasBegun;

            public SlicedWait(int timeoutMs) {
                this.timeoutMs = timeoutMs;
                start = timeoutMs > 0 ? Stopwatch.GetTimestamp() : 0;
                hasBegun = false;
            }

            public bool Continues(EmnetResult last, out int sliceMs) {
                double leftMs = timeoutMs < 0 ? SliceMs : timeoutMs;
                if (timeoutMs > 0) leftMs -= (Stopwatch.GetTimestamp() - start) * 1000.0 / Stopwatch.Frequency;
                sliceMs = (int)Math.Ceiling(Math.Max(0, Math.Min(leftMs, SliceMs)));
                bool continues = !hasBegun || (last == EmnetResult.Again && sliceMs > 0);
                hasBegun = true;
                return continues;
            }
        }

        public abstract class OwnedHandle : SafeHandle {
            // IsClosed stays false for as long as the waits of several threads overlap.
            volatile bool isDisposed;

            protected OwnedHandle() : base(IntPtr.Zero, true) { }

            public override bool IsInvalid => handle == IntPtr.Zero;

            public void ThrowIfDisposed() {
                if (isDisposed) throw new ObjectDisposedException(GetType().Name);
            }

            protected override void Dispose(bool disposing) {
                isDisposed = true;
                base.Dispose(disposing);
            }
        }

        public sealed class OptionsHandle : OwnedHandle {
            protected override bool ReleaseHandle() { emnet_options_free(handle); return true; }
        }

        public sealed class NodeHandle : OwnedHandle {
            protected override bool ReleaseHandle() { emnet_node_free(handle); return true; }
        }

        public sealed class CallHandle : OwnedHandle {
            protected override bool ReleaseHandle() { emnet_call_free(handle); return true; }
        }

        public static void Check(EmnetResult result, EmnetAnswer answer = null) {
            if (result != EmnetResult.Ok) throw new EmnetException(result, ReadText(emnet_last_error()), answer);
        }

        public static byte[] Utf8(string text) {
            if (text?.Length > ArgumentBytesMax) text = text.Substring(0, ArgumentBytesMax + 1);
            // C would take a zero character for the end, and so join another room than the one named.
            if (text == null || text.IndexOf('\0') >= 0)
                throw new EmnetException(EmnetResult.Invalid, "the text is null, or has a zero character");
            return Encoding.UTF8.GetBytes(text + "\0");
        }

        // The runtime pins a `ref` argument, so a message is not copied on its way to the library.
        public static ref byte FirstByte(ReadOnlySpan<byte> bytes) {
            if (bytes.IsEmpty) return ref Placeholder[0];
            return ref MemoryMarshal.GetReference(bytes);
        }

        public static string ReadText(IntPtr text) => Marshal.ReadByte(text) == 0 ? "" : Marshal.PtrToStringUTF8(text);

        public static byte[] ReadBytes(emnet_bytes raw) {
            if (raw.size == UIntPtr.Zero) return Array.Empty<byte>();
            var bytes = new byte[(int)raw.size];
            Marshal.Copy(raw.data, bytes, 0, bytes.Length);
            return bytes;
        }

        // The declarations of emnetchain.h. A test compares them, and the constants and enums, with the header.

        [StructLayout(LayoutKind.Sequential)]
        public struct emnet_bytes {
            public IntPtr data;
            public UIntPtr size;
        }

        [StructLayout(LayoutKind.Sequential)]
        public struct emnet_member {
            public ulong id;
            public IntPtr name;
            public IntPtr data;
            public IntPtr key;
            public IntPtr user;
            public sbyte moderate;
            public byte is_exclusive;
            public byte is_away;
            public byte may_write;
        }

        [StructLayout(LayoutKind.Sequential)]
        public struct emnet_event {
            public EmnetEventKind kind;
            public EmnetResult result;
            public ulong id;
            public emnet_bytes bytes;
            public IntPtr text;
            public IntPtr code;
            public IntPtr key;
            public IntPtr member;
            public ulong epoch;
            public ulong version;
            public ulong messages;
            public EmnetSide side;
            public byte is_broadcast;
            public byte is_final;
            public byte is_relayed;
            public byte is_encrypted;
            public byte is_reliable;
            public ulong request;
        }

        [StructLayout(LayoutKind.Sequential)]
        public struct emnet_member_list {
            public IntPtr items;
            public UIntPtr count;
        }

        [StructLayout(LayoutKind.Sequential)]
        public struct emnet_answer {
            public ulong id;
            public ulong epoch;
            public ulong version;
            public ulong messages;
            public emnet_bytes bytes;
            public emnet_member_list members;
            public IntPtr key;
            public byte is_expected;
            public byte is_closed;
            public byte may_be_handled;
        }

        [StructLayout(LayoutKind.Sequential)]
        public struct emnet_link_stats {
            public double round_trip_ms;
            public double loss;
            public ulong queued_bytes;
            public ulong is_relayed;
        }

        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern IntPtr emnet_version();
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern IntPtr emnet_last_error();
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_options_new(out OptionsHandle options);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_options_set_text(OptionsHandle options, int option, byte[] value);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_options_set_number(OptionsHandle options, int option, ulong value);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern void emnet_options_free(IntPtr options);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_join(byte[] url, OptionsHandle options, out NodeHandle node);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_joined(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_linked(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_leave(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_detach(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern void emnet_node_free(IntPtr node);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_next_event(NodeHandle node, int timeout_ms, out IntPtr @event);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern void emnet_event_free(IntPtr @event);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_broadcast(NodeHandle node, ref byte data, UIntPtr size, int timeout_ms);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_send_to(NodeHandle node, ulong to, ref byte data, UIntPtr size, int timeout_ms);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_broadcast_unreliable(NodeHandle node, ref byte data, UIntPtr size);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_send_unreliable_to(NodeHandle node, ulong to, ref byte data, UIntPtr size);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_send_to_neighbour(NodeHandle node, int side, ref byte data, UIntPtr size, int timeout_ms);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_flush(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_flush_to(NodeHandle node, ulong to, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_call_wait(CallHandle call, int timeout_ms, out IntPtr answer);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern void emnet_call_free(IntPtr call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_request(NodeHandle node, ulong to, ref byte data, UIntPtr size, uint limit_ms, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_respond(NodeHandle node, ulong id, ulong request, ref byte data, UIntPtr size, int timeout_ms);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_reject(NodeHandle node, ulong id, ulong request, byte[] reason, int timeout_ms);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_members(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_host(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_state(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_set_state(NodeHandle node, ulong epoch, ulong version, ref byte data, UIntPtr size, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_set_data(NodeHandle node, byte[] data, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_remove_member(NodeHandle node, ulong member, byte[] reason, uint ban_ms, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_set_closed(NodeHandle node, byte is_closed, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_is_closed(NodeHandle node, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_set_access_token(NodeHandle node, byte[] token, out CallHandle call);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_get_id(NodeHandle node, out ulong id);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_get_room(NodeHandle node, byte[] room, UIntPtr size);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_get_host(NodeHandle node, out ulong id, out ulong epoch);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_get_state_version(NodeHandle node, out ulong version);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_get_link_stats(NodeHandle node, ulong member, out emnet_link_stats stats, UIntPtr size);
        [DllImport(Library, CallingConvention = CallingConvention.Cdecl)]
        public static extern EmnetResult emnet_get_rejected(NodeHandle node, out ulong count);
    }
}
