/*
 * The EMNetChain client for C99 and C++. Its manual is README.md, and game.c is a first program.
 * cbindgen generates this file from src/bindings/c, so make any change there.
 *
 * Errors. A function that can fail returns an emnet_result, and emnet_last_error() then has a
 * message. After a failure, every handle that the function would have returned is NULL.
 *
 * Waiting. Only a function with a `timeout_ms` waits: not at all with 0, and without a limit with
 * EMNET_FOREVER. The one exception is emnet_node_free() on a node that is still running. A request
 * that needs an answer from the network returns an emnet_call, which you poll or wait for.
 *
 * Threads. Each node runs on a thread of its own, which never calls your code. "Threads: any" means
 * that several threads may use the same handle at once. No function is safe in a signal handler.
 *
 * Pointers. An argument may be NULL only where that is stated; otherwise NULL is EMNET_INVALID. The
 * library keeps no pointer into your memory. Text is UTF-8 and ends with a zero byte. Text from the
 * library is never NULL; it is empty where it is absent.
 *
 * Later versions add functions, options, results, and fields at the end of structures. They change
 * no existing number, field or signature. So treat an unknown result as a failure, ignore an unknown
 * kind of event, and allocate no structure yourself except emnet_link_stats.
 */

#ifndef EMNETCHAIN_H
#define EMNETCHAIN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// An emnet_id that no member has.
#define EMNET_NOBODY UINT64_MAX

// The largest reliable message: 16 MiB.
#define EMNET_RELIABLE_BYTES_MAX 16777216

// The largest unreliable message.
#define EMNET_UNRELIABLE_BYTES_MAX 1180

// The largest message of emnet_send_to_neighbour().
#define EMNET_NEIGHBOUR_BYTES_MAX 1200

// The largest state of a room: 16 KiB.
#define EMNET_STATE_BYTES_MAX 16384

// The size of a buffer that holds the name of any room, with its final zero byte.
#define EMNET_ROOM_SIZE 65

// A `timeout_ms` without a limit. Any negative number means the same.
#define EMNET_FOREVER -1

// The outcome of a function or a call.
enum emnet_result
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Success.
    EMNET_OK = 0,
    // The timeout has passed without an event, an answer or space in the send buffer. The function
    // has had no effect, so try again later. This is never the outcome of a finished call.
    EMNET_AGAIN = 1,
    // An argument is wrong: NULL, text that is not UTF-8, a bad URL, an unknown option, or a node
    // or a call that this process has inherited by fork(). Also a token for a public address, if
    // the URL neither begins with emnets:// nor has ?insecure.
    EMNET_INVALID = 2,
    // A message or a value is over its limit.
    EMNET_TOO_LARGE = 3,
    // The node is leaving, or has ended. EMNET_EVENT_ENDED has the cause.
    EMNET_ENDED = 4,
    // The service has refused or removed the node, and a retry cannot succeed.
    EMNET_REFUSED = 5,
    // The host of the URL does not exist.
    EMNET_UNKNOWN_HOST = 6,
    // The operating system has denied a socket, a thread or the secret file.
    EMNET_SYSTEM = 7,
    // A bug in the library. Free the node, and please report the message.
    EMNET_INTERNAL = 8,
    // This node has no link to that member at present.
    EMNET_NO_LINK = 9,
    // Flush: a recipient has missed messages, because it was absent for too long or did not read.
    EMNET_LOST = 20,
    // Flush: a recipient has left, or never was in the room.
    EMNET_NOT_RECEIVED = 21,
    // Flush: there was no other member.
    EMNET_ALONE = 22,
    // The outcome is unknown: messages may still arrive, or a change of the room may still happen.
    EMNET_UNCONFIRMED = 23,
    // Room: this node is not the host, or not in that epoch.
    EMNET_NOT_HOST = 40,
    // Room: the state has another version by now.
    EMNET_CONFLICT = 41,
    // Room: no other member has that id.
    EMNET_NO_SUCH_MEMBER = 42,
    // Room: an access token or the application's back end forbids the change.
    EMNET_FORBIDDEN = 43,
    // Room: the service holds as much room data as it may.
    EMNET_FULL = 44,
    // Too many calls are under way. Try again later.
    EMNET_BUSY = 45,
    // The service's operator has switched the member list or room state off.
    EMNET_DISABLED = 46,
    // The service is too old for this call.
    EMNET_UNSUPPORTED = 47,
    // The service could not be reached for 15 seconds. The node keeps trying to reach it.
    EMNET_UNAVAILABLE = 48,
    // Request: the recipient has rejected it. emnet_last_error() has the recipient's reason.
    EMNET_REJECTED = 60,
    // Request: no answer has come in time.
    EMNET_TIMEOUT = 61,
    // Request: the recipient has left or restarted, or never was in the room.
    EMNET_GONE = 62,
    // Request: the recipient takes no requests.
    EMNET_NO_HANDLER = 63,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum emnet_result emnet_result;
#else
typedef int32_t emnet_result;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The kinds of event, each with the fields of emnet_event that it sets. The EMNET_OPTION_WATCH
// options name the kinds that a node gets only on request.
enum emnet_event_kind
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // A message: `id` of the sender, `bytes`, `key`, `is_broadcast`, `is_reliable`.
    EMNET_EVENT_MESSAGE = 1,
    // This node has missed up to `messages` reliable messages of the sender `id`, because it was
    // cut off or did not read. EMNET_NOBODY stands for very many senders, or other events.
    EMNET_EVENT_GAP = 2,
    // Some `messages` of this node have not reached the recipient `id`: see `is_final`.
    EMNET_EVENT_UNREACHED = 3,
    // The service has accepted this node as `id`, or a temporary problem has begun or ended.
    // `code` and `text` are empty if there is no problem. The node keeps trying, so leave if the
    // player should not wait. The codes are:
    //
    // - "NO_SERVICE": the service cannot be reached, because of DNS, the network or a certificate.
    // - "NOT_READY", "TOO_MANY": the service is starting, overloaded or full.
    // - "CHAIN_FULL": the room is full. The node retries every 10 to 20 seconds.
    // - "BAD_ACCESS_TOKEN", "TOKEN_EXPIRED": a returning node needs emnet_set_access_token().
    // - "BAD_ADDRESS": the service refuses this node's address, usually because UDP is blocked.
    // - "UNREACHABLE": a neighbour cannot be reached.
    // - "UNDELIVERED": reliable messages to a neighbour were dropped.
    // - "ADDRESS_TAKEN", "TAKEN_OVER": a conflict that the node resolves by itself.
    EMNET_EVENT_STATUS = 4,
    // The last event. `result` is EMNET_OK after an orderly leave. A failure also has `text`, and
    // its `code` is the result's name without the prefix, such as "UNKNOWN_HOST". EMNET_REFUSED
    // has one of these codes instead:
    //
    // - "BAD_TOKEN": the room's shared token is wrong, missing or has changed, the room has no
    //   token to check the given one against, or the service admits no room of that name.
    // - "BAD_ACCESS_TOKEN", "TOKEN_EXPIRED": the player needs a new access token.
    // - "ROOM_CLOSED": the room admits no newcomers.
    // - "ROOM_FULL": every seat of the room is taken.
    // - "REMOVED": the player was removed, is banned, or has lost its seat. `text` has the reason.
    // - "REPLACED", "TAKEN_OVER": a newer node has joined as the same user, or with the same
    //   secret file.
    // - "CHAIN_DROPPED": the service's operator has emptied the room.
    // - "BAD_ADDRESS": the service refuses this node's address.
    // - "IDENTITY_REQUIRED": the service needs a newer version of this library.
    // - "BAD_MESSAGE", "TOO_LARGE": the service rejects the URL or an option.
    //
    // The error that other languages call "CRASHED" is EMNET_INTERNAL.
    EMNET_EVENT_ENDED = 5,
    // A new member: `id`, `member`. Existing members come first, in order and with this node.
    // The member's first message waits for this event, for up to 2 seconds.
    EMNET_EVENT_JOINED = 6,
    // The member `id`, possibly this node, has left. `code` is "left", "silent", "removed",
    // "restarted", or empty if the reason is unknown. Its last messages may still follow.
    EMNET_EVENT_LEFT = 7,
    // The host is known, or has changed: `id`, `epoch`.
    EMNET_EVENT_HOST = 8,
    // A member's data, user or grants have changed: `id`, `member`.
    EMNET_EVENT_UPDATED = 9,
    // The room's state is known, or has changed: `bytes`, `version`.
    EMNET_EVENT_STATE = 10,
    // The member `id` is silent, and within its grace. BACK or LEFT follows.
    EMNET_EVENT_AWAY = 11,
    // The member `id` has returned within its grace.
    EMNET_EVENT_BACK = 12,
    // The service does not list members: `result`, `text`, and the `code` "DISABLED".
    // The node keeps trying.
    EMNET_EVENT_WATCH_FAILED = 13,
    // The link to a neighbour is up: `side`, `id`.
    EMNET_EVENT_UP = 14,
    // How the link to a neighbour runs: `side`, `is_relayed`, `is_encrypted`. It follows each UP,
    // and each change of path.
    EMNET_EVENT_LINK = 15,
    // The link to a neighbour has ended, and is being repaired: `side`, `text`. `code` is "left",
    // "silent", "restarted" or "replaced".
    EMNET_EVENT_DOWN = 16,
    // The member `id` waits for emnet_respond() or emnet_reject(): `request`, `bytes`, `key`.
    EMNET_EVENT_REQUEST = 17,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum emnet_event_kind emnet_event_kind;
#else
typedef int32_t emnet_event_kind;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// One of a node's two neighbours in the chain.
enum emnet_side
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // The event is not about a neighbour.
    EMNET_NO_SIDE = 0,
    // The neighbour that joined earlier.
    EMNET_TAIL = 1,
    // The neighbour that joined later.
    EMNET_HEAD = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum emnet_side emnet_side;
#else
typedef int32_t emnet_side;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// The options of emnet_join(). Each takes either text or a number; a flag is the number 0 or 1.
// The default is empty or 0 unless stated. emnet_join() resolves a relative path before it
// returns, so a later chdir() does not affect the node.
enum emnet_option
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
    // Text: names the room in place of the URL, with 1 to 64 ASCII letters, digits, `-`, `.` and
    // `_`, or as emnet_get_room() names it. Use it for a name that comes from a user, because
    // emnet_join() rejects any other text.
    EMNET_OPTION_ROOM = 1,
    // Text: a name of up to 32 bytes, which all members see.
    EMNET_OPTION_NAME = 2,
    // Text: up to 256 bytes that all members see.
    EMNET_OPTION_DATA = 3,
    // Text: the shared token of a private room.
    EMNET_OPTION_TOKEN = 4,
    // Text: a JWT of up to 8 KiB from the application's back end, which admits one user to a room.
    EMNET_OPTION_ACCESS_TOKEN = 5,
    // Text: a PEM file of certificate authorities for emnets://, in place of the system's.
    EMNET_OPTION_CA_FILE = 6,
    // Text: a file that keeps the node's id and key across restarts. It is created if missing.
    EMNET_OPTION_SECRET_FILE = 7,
    // Text: networks that links must stay out of, such as "10.77.0.0/24,fd00::/8" for a VPN that
    // runs over this node.
    EMNET_OPTION_EXCLUDE_NETWORKS = 8,
    // Number: for how many milliseconds, up to 30000, this process may be silent and still keep
    // its membership and the host role.
    EMNET_OPTION_GRACE_MS = 100,
    // Number: the bits per second of unreliable messages that congestion control may not drop.
    EMNET_OPTION_UNRELIABLE_RATE = 101,
    // Number: the unread bytes at which senders have to wait. The default is 32 MiB.
    EMNET_OPTION_EVENT_QUEUE_BYTES = 102,
    // Number: limits the room to 1 to 256 members. The seats become part of its name, so nodes
    // meet only if they give the same number.
    EMNET_OPTION_SEATS = 103,
    // Flag: adds the events JOINED, LEFT, HOST and WATCH_FAILED.
    EMNET_OPTION_WATCH_MEMBERS = 200,
    // Flag: like EMNET_OPTION_WATCH_MEMBERS, and adds the events UPDATED and STATE.
    EMNET_OPTION_WATCH_ROOM = 201,
    // Flag: like EMNET_OPTION_WATCH_MEMBERS, and adds the events AWAY and BACK.
    EMNET_OPTION_WATCH_AWAY = 202,
    // Flag: adds the event UNREACHED.
    EMNET_OPTION_WATCH_DELIVERY = 203,
    // Flag without effect: every message is verified.
    EMNET_OPTION_STRICT = 204,
    // Flag without effect: every link is encrypted.
    EMNET_OPTION_REQUIRE_ENCRYPTION = 205,
    // Flag, 1 by default. With 0, the node links only to its two neighbours, so no other member
    // learns its address.
    EMNET_OPTION_DIRECT_LINKS = 206,
    // Flag, 1 by default. With 0, the node gets no messages, and need not read its events.
    EMNET_OPTION_RECEIVE = 207,
    // Flag: joins the oldest open room of this name that has a free seat, or else a new room. It
    // needs EMNET_OPTION_SEATS.
    EMNET_OPTION_QUICK_MATCH = 208,
    // Flag: adds the event REQUEST. Without it, a request to this node fails at once.
    EMNET_OPTION_TAKE_REQUESTS = 209,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum emnet_option emnet_option;
#else
typedef int32_t emnet_option;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

// A request that is under way, or has finished. It proceeds whether or not you poll it. A node may
// have 256 unfinished calls; starting another fails with EMNET_BUSY.
typedef struct emnet_call emnet_call;

// A member of one room, with its own thread and sockets. A process may have several nodes.
typedef struct emnet_node emnet_node;

// A set of options, which may serve any number of joins.
typedef struct emnet_options emnet_options;

// A member's id. The id 17 is "n17" in the other languages and in the service's logs.
typedef uint64_t emnet_id;

// Bytes from the library. No zero byte follows them, and they may be unaligned, so copy a
// structure out with memcpy(). This structure never grows.
typedef struct emnet_bytes {
    // Never NULL.
    const uint8_t *data;
    // The number of bytes.
    size_t size;
} emnet_bytes;

// Text from the library: UTF-8 with a final zero byte, and never NULL.
typedef const char *emnet_text;

// A node that the service counts as present in the room.
typedef struct emnet_member {
    // Its id.
    emnet_id id;
    // The name that it chose, which is neither unique nor verified.
    emnet_text name;
    // The data that it joined with, or has set since.
    emnet_text data;
    // The key that it signs with.
    emnet_text key;
    // The user that its access token names, as the service has verified it; or empty.
    emnet_text user;
    // Whether its token lets it remove members and close the room: 1 always, 0 never, and -1 while
    // it is the host.
    int8_t moderate;
    // Whether its user has only one seat in the room, which a newer node takes over.
    bool is_exclusive;
    // Whether it is silent, and remains a member only because of its grace.
    bool is_away;
    // Whether its token lets it write the room's state without being the host.
    bool may_write;
} emnet_member;

// An event, which is read-only. The fields that its kind does not name are zero, empty, NULL or
// EMNET_NOBODY. There is no union, so that other languages can declare the structure easily.
typedef struct emnet_event {
    // What has happened.
    emnet_event_kind kind;
    // The failure that the event reports.
    emnet_result result;
    // The member that the event is about.
    emnet_id id;
    // A message, a request, or the room's state.
    struct emnet_bytes bytes;
    // An English description for developers and logs. Its wording may change.
    emnet_text text;
    // A reason for programs to compare and translate. Every event with a `text` has one, and
    // emnet_event_kind lists them. A later service or library may add codes.
    emnet_text code;
    // The sender's key. The message is verified to come from that member.
    emnet_text key;
    // The member that has joined or changed.
    struct emnet_member *member;
    // Rises with each change of host. A host that was cut off learns of its successor last, so put
    // the epoch into the host's messages, and ignore messages with an earlier epoch.
    uint64_t epoch;
    // The version of the room's state.
    uint64_t version;
    // A number of messages.
    uint64_t messages;
    // Which neighbour.
    emnet_side side;
    // Whether the message was sent to all members.
    bool is_broadcast;
    // Whether the recipient has left. Otherwise it is absent, and still gets the messages if it
    // returns within 30 seconds.
    bool is_final;
    // Whether the link runs through the service's relay.
    bool is_relayed;
    // Always true.
    bool is_encrypted;
    // Whether the message was sent reliably.
    bool is_reliable;
    // The caller's number for its request.
    uint64_t request;
} emnet_event;

// A list of members. This structure never grows.
typedef struct emnet_member_list {
    // A pointer to each member.
    const struct emnet_member *const *items;
    // The number of members.
    size_t count;
} emnet_member_list;

// What a finished call has found. The function that starts a call names the fields that it sets.
// All other fields are zero, empty or EMNET_NOBODY.
typedef struct emnet_answer {
    // This node's id, or the host's.
    emnet_id id;
    // The host's epoch.
    uint64_t epoch;
    // The version of the room's state.
    uint64_t version;
    // After a failed flush: how many messages it concerns, or 0 if that is unknown.
    uint64_t messages;
    // The room's state, or the answer to a request.
    struct emnet_bytes bytes;
    // The members, in the order in which they joined.
    struct emnet_member_list members;
    // This node's key.
    emnet_text key;
    // After a failed flush: true if no member that the program could count on has missed a
    // message, for example because the node was alone, or the recipient was known to have left.
    bool is_expected;
    // Whether the room is closed to newcomers.
    bool is_closed;
    // After a failed request: false if the recipient's program has not got it, and never will.
    bool may_be_handled;
} emnet_answer;

// The state of the link to one member, which is sampled up to four times a second.
typedef struct emnet_link_stats {
    // The smoothed round-trip time.
    double round_trip_ms;
    // The fraction of this node's packets that were lost in about the last 5 seconds, from 0 to 1.
    double loss;
    // The bytes of emnet_send_to() that the member has not confirmed yet.
    uint64_t queued_bytes;
    // 1 if the link runs through the service's relay, or else 0.
    uint64_t is_relayed;
} emnet_link_stats;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// Returns the version of the library that is loaded, such as "0.5.0".
//
// Ownership: the text is static. Threads: any.
const char *emnet_version(void);

// Returns the message for the calling thread's latest result other than EMNET_OK. It is meant for
// developers and logs, and its wording may change. For players, translate the result.
//
// Ownership: the text is valid until this thread next uses the library. Threads: any; each thread
// has its own message.
const char *emnet_last_error(void);

// Creates a set of options, all at their defaults.
//
// Ownership: free `*options` with emnet_options_free(). Threads: any.
emnet_result emnet_options_new(struct emnet_options **options);

// Sets an emnet_option that takes text. After a failure, the option keeps its earlier value.
//
// Ownership: copies `value`. Threads: no other thread may be using the options.
emnet_result emnet_options_set_text(struct emnet_options *options,
                                    int32_t option,
                                    const char *value);

// Sets an emnet_option that takes a number or a flag. After a failure, the option keeps its
// earlier value.
//
// Ownership: unchanged. Threads: no other thread may be using the options.
emnet_result emnet_options_set_number(struct emnet_options *options,
                                      int32_t option,
                                      uint64_t value);

// Frees a set of options. Nodes that have joined with it are not affected. NULL is ignored.
//
// Ownership: takes the options. Threads: no other thread may be using them.
void emnet_options_free(struct emnet_options *options);

// Starts a node that joins the room at `url`, such as "emnet://chain.example/blue", or
// "emnets://..." for TLS. `options` may be NULL for the defaults.
//
// It returns at once, having checked only the URL. EMNET_EVENT_STATUS then reports the node's id,
// or why the service is out of reach; the node keeps trying, and also reconnects by itself.
// EMNET_EVENT_ENDED reports a lasting failure, such as an unknown host or a wrong token.
//
// Ownership: copies `url` and the options; free `*node` with emnet_node_free(). Threads: any,
// while no thread changes the options.
emnet_result emnet_join(const char *url,
                        const struct emnet_options *options,
                        struct emnet_node **node);

// Starts a call that finishes when the service has accepted the node. Its answer has the node's
// `id` and `key`.
//
// Ownership: free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_joined(const struct emnet_node *node, struct emnet_call **call);

// Starts a call that finishes when a link to a neighbour is up. In an empty room, that is when a
// second node joins.
//
// Ownership: free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_linked(const struct emnet_node *node, struct emnet_call **call);

// Starts to flush and then leave, after which the service forgets the node. Unread events are
// discarded, and further sends and calls fail with EMNET_ENDED. It does not wait for unfinished
// changes of the room.
//
// Leaving usually takes a few round trips. With undelivered messages, it waits 2 seconds in an
// empty room, 15 seconds for a service or a neighbour that is out of reach, and for as long as a
// slow recipient makes progress. To quit sooner, call emnet_node_free() at any time.
//
// The call and EMNET_EVENT_ENDED report the same outcome, so `call` may be NULL. That is the
// failure of the flush, unless it was expected (see emnet_answer), or the cause of an earlier end.
// The node has ended in any case.
//
// Ownership: free `*call` with emnet_call_free(); the node must still be freed. Threads: any. Use
// it to release threads that are waiting for an event.
emnet_result emnet_leave(const struct emnet_node *node, struct emnet_call **call);

// Like emnet_leave(), but a node with the same EMNET_OPTION_SECRET_FILE resumes with this node's
// id. If a program uses both functions, the first counts.
//
// Ownership: free `*call` with emnet_call_free(); the node must still be freed. Threads: any.
emnet_result emnet_detach(const struct emnet_node *node, struct emnet_call **call);

// Frees a node, with its thread and sockets. NULL is ignored.
//
// Once leaving has finished, it does not wait for the network. A node that is still running
// flushes for up to one second, drops the remaining messages without a report, and leaves, or
// detaches if it has a secret file. That usually takes a round trip and 0.1 seconds, and at most
// about 2 seconds. In a child of fork(), freeing an inherited node returns at once, and does not
// affect the parent.
//
// Ownership: takes the node; its events and calls stay valid until you free them. Threads: no
// other thread may be using the node.
void emnet_node_free(struct emnet_node *node);

// Takes the next event. It returns EMNET_AGAIN if there is none within the timeout, and
// EMNET_ENDED after the last event. With a timeout of 0, finding no event makes no system call.
//
// Keep reading: a node that leaves 32 MiB unread slows the senders, and after 8 seconds it misses
// messages. Of the unread unreliable messages, it keeps the newest 1 MiB.
//
// Ownership: free `*event` with emnet_event_free(). Threads: any. Each event goes to one thread,
// and threads take turns, so a poll returns EMNET_AGAIN while another thread is in this function.
emnet_result emnet_next_event(const struct emnet_node *node,
                              int32_t timeout_ms,
                              struct emnet_event **event);

// Frees an event, before or after its node. NULL is ignored.
//
// Ownership: takes the event, and everything that it points to. Threads: no other thread may be
// using the event.
void emnet_event_free(struct emnet_event *event);

// Sends up to EMNET_RELIABLE_BYTES_MAX to every other member. Each member gets this node's
// reliable messages once and in order; otherwise a flush fails. In all functions, `data` may be
// NULL if `size` is 0.
//
// EMNET_OK means that the message is queued. EMNET_AGAIN means that nothing was sent, because the
// send buffer stayed full for the whole timeout, or the node was still starting. It has started by
// the time of its first event. After EMNET_AGAIN, `data` has not been read, so a retry is cheap.
//
// Ownership: copies `data`. Threads: any.
emnet_result emnet_broadcast(const struct emnet_node *node,
                             const void *data,
                             size_t size,
                             int32_t timeout_ms);

// Like emnet_broadcast(), privately to one member, which may be this node. Each recipient has its
// own send buffer, so EMNET_AGAIN for a slow member says nothing about other members.
//
// Ownership: copies `data`. Threads: any.
emnet_result emnet_send_to(const struct emnet_node *node,
                           emnet_id to,
                           const void *data,
                           size_t size,
                           int32_t timeout_ms);

// Sends up to EMNET_UNRELIABLE_BYTES_MAX to every other member, like UDP: the message may be lost
// or reordered, and never waits behind reliable messages. A node that is congested or still
// starting drops it, and returns EMNET_OK.
//
// Ownership: copies `data`. Threads: any.
emnet_result emnet_broadcast_unreliable(const struct emnet_node *node,
                                        const void *data,
                                        size_t size);

// Like emnet_broadcast_unreliable(), privately to one member.
//
// Ownership: copies `data`. Threads: any.
emnet_result emnet_send_unreliable_to(const struct emnet_node *node,
                                      emnet_id to,
                                      const void *data,
                                      size_t size);

// Sends up to EMNET_NEIGHBOUR_BYTES_MAX reliably to the neighbour at EMNET_TAIL or EMNET_HEAD.
// The message is not ordered with those of the other functions.
// The results are as for emnet_broadcast().
//
// Ownership: copies `data`. Threads: any.
emnet_result emnet_send_to_neighbour(const struct emnet_node *node,
                                     int32_t side,
                                     const void *data,
                                     size_t size,
                                     int32_t timeout_ms);

// Starts a call that finishes when every recipient has the reliable messages sent so far. Messages
// travel without a flush; it only confirms them. It fails with EMNET_LOST, EMNET_NOT_RECEIVED,
// EMNET_ALONE or EMNET_UNCONFIRMED, and its answer then has `messages` and `is_expected`. Each
// loss is reported once, even if emnet_flush_to() has reported it too.
//
// Ownership: free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_flush(const struct emnet_node *node, struct emnet_call **call);

// Like emnet_flush(), for the messages that emnet_send_to() has sent to one member. A slow
// transfer to another member does not delay it.
//
// Ownership: free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_flush_to(const struct emnet_node *node, emnet_id to, struct emnet_call **call);

// Returns the outcome of a call, or EMNET_AGAIN if the call has not finished within the timeout.
// Asking again returns the same outcome. `answer` may be NULL. `*answer` is set if the call has
// finished, even with a failure. Freeing a node fails its unfinished calls with EMNET_ENDED.
//
// Ownership: `*answer` belongs to the call, and is valid until emnet_call_free(). Threads: any.
emnet_result emnet_call_wait(const struct emnet_call *call,
                             int32_t timeout_ms,
                             const struct emnet_answer **answer);

// Frees a call, before or after its node. An unfinished flush or query is cancelled, whereas a
// change of the room and leaving continue. NULL is ignored.
//
// Ownership: takes the call and its answer. Threads: no other thread may be using the call.
void emnet_call_free(struct emnet_call *call);

// Starts a call that sends up to EMNET_RELIABLE_BYTES_MAX to a member, in order with this node's
// messages. The member handles it at most once, and the call's answer has that member's `bytes`.
// The call fails after `limit_ms`, which is an hour at most. See `may_be_handled` before a retry.
//
// Ownership: copies `data`; free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_request(const struct emnet_node *node,
                           emnet_id to,
                           const void *data,
                           size_t size,
                           uint32_t limit_ms,
                           struct emnet_call **call);

// Answers the EMNET_EVENT_REQUEST that had this `id` and `request`, now or in a later frame. The
// results are as for emnet_send_to(). A second answer is dropped, and so is a late one.
//
// Ownership: copies `data`. Threads: any.
emnet_result emnet_respond(const struct emnet_node *node,
                           emnet_id id,
                           uint64_t request,
                           const void *data,
                           size_t size,
                           int32_t timeout_ms);

// Like emnet_respond(), but the call fails with EMNET_REJECTED and 256 bytes of `reason` at most.
//
// Ownership: copies `reason`. Threads: any.
emnet_result emnet_reject(const struct emnet_node *node,
                          emnet_id id,
                          uint64_t request,
                          const char *reason,
                          int32_t timeout_ms);

// Starts a call whose answer has the `members`, including this node. A node that watches the
// members answers from its own copy, which may be ahead of unread events. Any other node asks the
// service.
//
// Ownership: free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_members(const struct emnet_node *node, struct emnet_call **call);

// Starts a call whose answer has the `id` and the `epoch` of the host: the member that has been
// present the longest.
//
// Ownership: free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_host(const struct emnet_node *node, struct emnet_call **call);

// Starts a call whose answer has the room's state in `bytes`, and its `version`, which is 0 before
// the first write.
//
// Ownership: free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_state(const struct emnet_node *node, struct emnet_call **call);

// As the host of `epoch`, starts to replace `version` of the room's state by up to
// EMNET_STATE_BYTES_MAX. The answer has the new `version`. The call fails with EMNET_NOT_HOST if
// the epoch is over, and with EMNET_CONFLICT if the state has another version. With the grant
// `write`, any member may call it, and `epoch` is ignored.
//
// Like every change of the room, it finishes once a majority of the service has stored it. A
// node's changes are made in order, at ten a second, where each 2 KiB of state counts as a change.
//
// Ownership: copies `data`; free `*call` with emnet_call_free(), or pass NULL for `call` to ignore
// the outcome. Threads: any.
emnet_result emnet_set_state(const struct emnet_node *node,
                             uint64_t epoch,
                             uint64_t version,
                             const void *data,
                             size_t size,
                             struct emnet_call **call);

// Starts to replace this member's `data` by text of up to 256 bytes. Once the call has finished,
// emnet_members() has the new data.
//
// Ownership: copies `data`; free `*call` with emnet_call_free(), or pass NULL for `call` to ignore
// the outcome. Threads: any.
emnet_result emnet_set_data(const struct emnet_node *node,
                            const char *data,
                            struct emnet_call **call);

// As the host or a moderator, starts to remove a member, and all other members of its user. They
// are told the `reason`, of up to 128 bytes, and cannot return for `ban_ms`, of up to 24 hours.
// Without access tokens, a new secret evades the ban.
//
// Ownership: copies `reason`; free `*call` with emnet_call_free(), or pass NULL for `call` to
// ignore the outcome. Threads: any.
emnet_result emnet_remove_member(const struct emnet_node *node,
                                 emnet_id member,
                                 const char *reason,
                                 uint32_t ban_ms,
                                 struct emnet_call **call);

// As the host or a moderator, starts to close the room to newcomers, or to open it. Members may
// still return.
//
// Ownership: free `*call` with emnet_call_free(), or pass NULL for `call` to ignore the outcome.
// Threads: any.
emnet_result emnet_set_closed(const struct emnet_node *node,
                              bool is_closed,
                              struct emnet_call **call);

// Starts a call whose answer has `is_closed`: whether the room is closed to newcomers. Each call
// asks the service.
//
// Ownership: free `*call` with emnet_call_free(). Threads: any.
emnet_result emnet_is_closed(const struct emnet_node *node, struct emnet_call **call);

// Starts to replace the access token, for the next time that the node connects.
//
// Ownership: copies `token`; free `*call` with emnet_call_free(), or pass NULL for `call` to
// ignore the outcome. Threads: any.
emnet_result emnet_set_access_token(const struct emnet_node *node,
                                    const char *token,
                                    struct emnet_call **call);

// Sets `*id` to this node's id. Until the service has accepted the node, it sets EMNET_NOBODY and
// returns EMNET_AGAIN.
//
// Ownership: `*id` is yours. Threads: any.
emnet_result emnet_get_id(const struct emnet_node *node, emnet_id *id);

// Copies the name of this node's room, such as "duel~4~17", into the `size` bytes at `room`.
// `size` must be at least EMNET_ROOM_SIZE. A friend joins with this name as EMNET_OPTION_ROOM, and
// without the options for seats and quick match. Until the service has accepted the node, it sets
// an empty text and returns EMNET_AGAIN.
//
// Ownership: `room` is yours. Threads: any.
emnet_result emnet_get_room(const struct emnet_node *node, char *room, size_t size);

// Sets `*id` and `*epoch` from the latest EMNET_EVENT_HOST that you have taken, so they never run
// ahead of your events. Before the first, it sets EMNET_NOBODY and 0, and returns EMNET_AGAIN. It
// returns EMNET_INVALID if the node does not watch the members. `epoch` may be NULL.
//
// Ownership: `*id` and `*epoch` are yours. Threads: any.
emnet_result emnet_get_host(const struct emnet_node *node, emnet_id *id, uint64_t *epoch);

// Sets `*version` from the latest EMNET_EVENT_STATE that you have taken, so emnet_set_state() with
// that version never replaces a state that you have not seen. Before the first, it sets 0 and
// returns EMNET_AGAIN. It returns EMNET_INVALID without EMNET_OPTION_WATCH_ROOM.
//
// Ownership: `*version` is yours. Threads: any.
emnet_result emnet_get_state_version(const struct emnet_node *node, uint64_t *version);

// Fills `*stats` for the link to a member. Pass `sizeof *stats` as `size`: a later library then
// writes only the fields that your program knows, and an earlier library zeroes the rest.
//
// It returns EMNET_NO_LINK if messages to that member travel along the chain. A message to the
// member opens a link.
//
// Ownership: `*stats` is yours. Threads: any.
emnet_result emnet_get_link_stats(const struct emnet_node *node,
                                  emnet_id member,
                                  struct emnet_link_stats *stats,
                                  size_t size);

// Sets `*count` to the number of frames that the node has dropped for a wrong signature or seal.
//
// Ownership: `*count` is yours. Threads: any.
emnet_result emnet_get_rejected(const struct emnet_node *node, uint64_t *count);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* EMNETCHAIN_H */
