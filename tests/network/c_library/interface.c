/* The C interface, as its header describes it: interface CASE. Each case has a room of its own. */
#include "support.h"

#include <pthread.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>

static const char URL[] = "emnet://127.0.0.1";
static emnet_options *options;
static emnet_node *ada, *bob, *cy;
static emnet_id ada_id, bob_id;
static char large[EMNET_RELIABLE_BYTES_MAX];

static void set(emnet_option option, uint64_t value) { OK(emnet_options_set_number(options, option, value)); }

static void set_text(emnet_option option, const char *value) { OK(emnet_options_set_text(options, option, value)); }

static void start(emnet_node **node, const char *url) {
    emnet_node_free(*node);
    OK(emnet_join(url, options, node));
}

static emnet_id join(emnet_node **node, const char *name) {
    set_text(EMNET_OPTION_NAME, name);
    start(node, URL);
    OK(FINISH(emnet_joined(*node, &call)));
    return answer->id;
}

static void join_two(void) {
    ada_id = join(&ada, "ada");
    bob_id = join(&bob, "b\xc3\xb6" "b");
    OK(FINISH(emnet_linked(ada, &call)));
    OK(FINISH(emnet_linked(bob, &call)));
}

static void every_send_arrives(void) {
    set(EMNET_OPTION_WATCH_DELIVERY, 1);
    join_two();
    CHECK(expect(bob, EMNET_EVENT_UP)->id == ada_id && event->side == EMNET_TAIL);
    CHECK(expect(bob, EMNET_EVENT_LINK)->is_encrypted && event->id == EMNET_NOBODY && !event->member);
    OK(emnet_broadcast(ada, "all", 3, 0));
    OK(emnet_send_to(ada, bob_id, NULL, 0, 0));
    OK(FINISH(emnet_flush(ada, &call)));
    OK(FINISH(emnet_joined(ada, &call)));
    CHECK(has(expect(bob, EMNET_EVENT_MESSAGE)->bytes, "all") && event->is_broadcast && event->is_reliable);
    CHECK(event->id == ada_id && *event->key && strcmp(event->key, answer->key) == 0);
    CHECK(has(expect(bob, EMNET_EVENT_MESSAGE)->bytes, "") && !event->is_broadcast);
    OK(emnet_send_to_neighbour(ada, EMNET_HEAD, "next", 4, 0));
    CHECK(has(expect(bob, EMNET_EVENT_MESSAGE)->bytes, "next") && event->is_reliable);
    OK(emnet_broadcast_unreliable(ada, large, EMNET_UNRELIABLE_BYTES_MAX));
    CHECK(expect(bob, EMNET_EVENT_MESSAGE)->bytes.size == 1180 && event->is_broadcast && !event->is_reliable);
    OK(emnet_send_unreliable_to(ada, bob_id, "you", 3));
    CHECK(has(expect(bob, EMNET_EVENT_MESSAGE)->bytes, "you") && !event->is_broadcast && !event->is_reliable);

    struct { emnet_link_stats known; uint64_t added; } later = {{0, 0, 0, 0}, 7};
    OK(emnet_get_link_stats(ada, bob_id, &later.known, sizeof later.known));
    CHECK(later.known.round_trip_ms > 0 && later.known.loss < 0.5 && later.added == 7);
    OK(emnet_get_link_stats(ada, bob_id, &later.known, sizeof later));
    CHECK(later.added == 0);
    FAILS(emnet_get_link_stats(ada, 999999, &later.known, sizeof later), EMNET_NO_LINK, "link");
    uint64_t rejected = 7;
    CHECK(emnet_get_rejected(bob, &rejected) == EMNET_OK && rejected == 0);

    OK(emnet_send_to(ada, 999999, "lost", 4, 0));
    CHECK(FINISH(emnet_flush(ada, &call)) == EMNET_NOT_RECEIVED && answer->messages == 1 && !answer->is_expected);
    CHECK(expect(ada, EMNET_EVENT_UNREACHED)->id == 999999 && event->messages == 1 && event->is_final);

    OK(emnet_broadcast(ada, "bye", 3, 0));
    OK(emnet_send_to(ada, 999999, "lost", 4, 0));
    CHECK(FINISH(emnet_leave(ada, &call)) == EMNET_NOT_RECEIVED);
    CHECK(has(expect(bob, EMNET_EVENT_MESSAGE)->bytes, "bye"));
    CHECK(expect(bob, EMNET_EVENT_DOWN)->side == EMNET_TAIL && *event->text && *event->code);
    FAILS(emnet_broadcast(ada, "late", 4, 0), EMNET_ENDED, "ended this node with emnet_leave");
    CHECK(expect(ada, EMNET_EVENT_ENDED)->result == EMNET_NOT_RECEIVED && strcmp(event->code, "NOT_RECEIVED") == 0);
    emnet_event_free(event);
    CHECK(emnet_next_event(ada, EMNET_FOREVER, &event) == EMNET_ENDED && !event);
}

static void members_call_each_other(void) {
    ada_id = join(&ada, "ada");
    set(EMNET_OPTION_TAKE_REQUESTS, 1);
    bob_id = join(&bob, "bob");
    FAILS(FINISH(emnet_request(bob, ada_id, "?", 1, PATIENCE_MS, &call)), EMNET_NO_HANDLER, "no requests");
    CHECK(!answer->may_be_handled);

    emnet_call *pending;
    OK(emnet_request(ada, bob_id, "ping", 4, PATIENCE_MS, &pending));
    CHECK(has(expect(bob, EMNET_EVENT_REQUEST)->bytes, "ping") && event->id == ada_id && *event->key);
    OK(emnet_respond(bob, event->id, event->request, "pong", 4, PATIENCE_MS));
    OK(emnet_call_wait(pending, PATIENCE_MS, &answer));
    CHECK(has(answer->bytes, "pong"));
    emnet_call_free(pending);

    OK(emnet_request(ada, bob_id, NULL, 0, PATIENCE_MS, &pending));
    expect(bob, EMNET_EVENT_REQUEST);
    OK(emnet_reject(bob, event->id, event->request, "not now", PATIENCE_MS));
    FAILS(emnet_call_wait(pending, PATIENCE_MS, &answer), EMNET_REJECTED, "not now");
    emnet_call_free(pending);

    CHECK(FINISH(emnet_request(ada, bob_id, NULL, 0, 100, &call)) == EMNET_TIMEOUT && answer->may_be_handled);
    CHECK(emnet_request(ada, bob_id, large, sizeof large + 1, 100, &pending) == EMNET_TOO_LARGE);
    OK(emnet_request(ada, bob_id, NULL, 0, PATIENCE_MS, &pending));
    OK(FINISH(emnet_leave(bob, &call)));
    CHECK(emnet_call_wait(pending, PATIENCE_MS, NULL) == EMNET_GONE);
    emnet_call_free(pending);
    OK(FINISH(emnet_flush(ada, &call)));
}

static void a_slow_member_fills_only_its_own_buffer(void) {
    join_two();
    set(EMNET_OPTION_EVENT_QUEUE_BYTES, 100000);
    const emnet_id slow = join(&cy, "cy");
    OK(emnet_send_to(ada, slow, "", 0, 0));
    expect(cy, EMNET_EVENT_MESSAGE);
    emnet_link_stats link;
    while (emnet_get_link_stats(ada, slow, &link, sizeof link) != EMNET_OK) pause_ms(10);
    for (int sent = 0; emnet_send_to(ada, slow, large, 1 << 20, 0) == EMNET_OK; sent++) CHECK(sent < 64);
    CHECK(strstr(emnet_last_error(), "full"));
    emnet_call *slow_flush;
    OK(emnet_flush_to(ada, slow, &slow_flush));
    OK(emnet_send_to(ada, bob_id, "word", 4, 0));
    OK(FINISH(emnet_flush_to(ada, bob_id, &call)));
    CHECK(has(expect(bob, EMNET_EVENT_MESSAGE)->bytes, "word"));
    for (; link.queued_bytes < 1 << 20; pause_ms(10)) OK(emnet_get_link_stats(ada, slow, &link, sizeof link));
    CHECK(emnet_call_wait(slow_flush, 20, &answer) == EMNET_AGAIN && !answer);
    emnet_call_free(slow_flush);
}

static void a_freed_node_delivers_its_last_words(void) {
    join_two();
    OK(emnet_broadcast(ada, large, 200000, 0));
    emnet_node_free(ada);
    ada = NULL;
    CHECK(expect(bob, EMNET_EVENT_MESSAGE)->bytes.size == 200000);
}

static void the_host_runs_its_room(void) {
    set(EMNET_OPTION_WATCH_ROOM, 1);
    set_text(EMNET_OPTION_DATA, "new");
    join_two();
    CHECK(expect(bob, EMNET_EVENT_JOINED)->id == ada_id && strcmp(event->member->data, "new") == 0);
    const uint64_t epoch = expect(bob, EMNET_EVENT_HOST)->epoch;
    CHECK(FINISH(emnet_host(bob, &call)) == EMNET_OK && answer->id == ada_id && answer->epoch == epoch);
    CHECK(FINISH(emnet_members(bob, &call)) == EMNET_OK && answer->members.count == 2);
    const emnet_member *second = answer->members.items[1];
    CHECK(second->id == bob_id && strcmp(second->name, "b\xc3\xb6" "b") == 0);
    CHECK(!*second->user && second->moderate == -1 && !second->is_away);

    OK(FINISH(emnet_set_state(ada, epoch, 0, "one", 3, &call)));
    const uint64_t version = answer->version;
    CHECK(has(expect(bob, EMNET_EVENT_STATE)->bytes, "one") && event->version == version);
    CHECK(FINISH(emnet_state(bob, &call)) == EMNET_OK && has(answer->bytes, "one") && answer->version == version);
    FAILS(FINISH(emnet_set_state(ada, epoch, 0, "two", 3, &call)), EMNET_CONFLICT, "version");
    CHECK(emnet_call_wait(call, 0, NULL) == EMNET_CONFLICT);
    OK(FINISH(emnet_set_state(ada, epoch, version, large, EMNET_STATE_BYTES_MAX, &call)));
    FAILS(FINISH(emnet_set_closed(bob, true, &call)), EMNET_NOT_HOST, "host");
    OK(emnet_set_data(bob, "ready", NULL));
    CHECK(strcmp(expect(ada, EMNET_EVENT_UPDATED)->member->data, "ready") == 0);

    OK(FINISH(emnet_set_data(bob, "set", &call)));
    OK(FINISH(emnet_members(bob, &call)));
    CHECK(strcmp(answer->members.items[1]->data, "set") == 0);

    CHECK(FINISH(emnet_is_closed(bob, &call)) == EMNET_OK && !answer->is_closed);
    OK(emnet_set_closed(ada, false, NULL));
    OK(emnet_set_closed(ada, true, NULL));
    OK(FINISH(emnet_remove_member(ada, bob_id, "idle", 1000, &call)));
    CHECK(FINISH(emnet_is_closed(ada, &call)) == EMNET_OK && answer->is_closed);
    CHECK(expect(bob, EMNET_EVENT_ENDED)->result == EMNET_REFUSED);
    CHECK(strcmp(event->code, "REMOVED") == 0 && strstr(event->text, "idle"));
    CHECK(expect(ada, EMNET_EVENT_LEFT)->id == bob_id && strcmp(event->code, "removed") == 0);
    start(&cy, URL);
    CHECK(FINISH(emnet_joined(cy, &call)) == EMNET_ENDED);
    CHECK(FINISH(emnet_leave(cy, &call)) == EMNET_REFUSED);
    CHECK(strcmp(expect(cy, EMNET_EVENT_ENDED)->code, "ROOM_CLOSED") == 0);
}

static void getters_follow_the_events_that_were_taken(void) {
    set(EMNET_OPTION_WATCH_ROOM, 1);
    join_two();
    emnet_id id;
    uint64_t epoch = 7, version = 7;
    CHECK(emnet_get_id(bob, &id) == EMNET_OK && id == bob_id);
    CHECK(emnet_get_host(bob, &id, &epoch) == EMNET_AGAIN && id == EMNET_NOBODY && epoch == 0);
    CHECK(emnet_get_state_version(bob, &version) == EMNET_AGAIN && version == 0);
    expect(bob, EMNET_EVENT_HOST);
    OK(FINISH(emnet_leave(ada, &call)));
    CHECK(emnet_get_host(bob, &id, NULL) == EMNET_OK && id == ada_id);
    expect(bob, EMNET_EVENT_HOST);
    CHECK(emnet_get_host(bob, &id, &epoch) == EMNET_OK && id == bob_id && epoch == event->epoch);
    OK(FINISH(emnet_set_state(bob, epoch, 0, "one", 3, &call)));
    CHECK(emnet_get_state_version(bob, &version) == EMNET_OK && version == 0);
    expect(bob, EMNET_EVENT_STATE);
    CHECK(emnet_get_state_version(bob, &version) == EMNET_OK && version == answer->version);
}

static void tokens_admit(void) {
    set_text(EMNET_OPTION_ACCESS_TOKEN, "a.b.c");
    /* This site's public address in the test network. Nothing listens there. */
    start(&ada, "emnet://198.18.1.2");
    CHECK(expect(ada, EMNET_EVENT_ENDED)->result == EMNET_INVALID && strstr(event->text, "not sent without TLS"));
    start(&ada, "emnet://198.18.1.2?insecure");
    OK(FINISH(emnet_set_access_token(ada, "a.b.c", &call)));
    start(&ada, URL);
    CHECK(strcmp(expect(ada, EMNET_EVENT_ENDED)->code, "BAD_ACCESS_TOKEN") == 0);
    set_text(EMNET_OPTION_ACCESS_TOKEN, getenv("ACCESS_TOKEN"));
    join(&ada, "ada");
    OK(FINISH(emnet_set_access_token(ada, getenv("ACCESS_TOKEN"), &call)));
    OK(FINISH(emnet_members(ada, &call)));
    const emnet_member *member = answer->members.items[0];
    CHECK(strcmp(member->user, "lovelace") == 0 && member->moderate == 1 && member->is_exclusive);

    set_text(EMNET_OPTION_ACCESS_TOKEN, "");
    start(&bob, "emnet://198.18.1.2");
    FAILS(FINISH(emnet_set_access_token(bob, "a.b.c", &call)), EMNET_INVALID, "not sent without TLS");

    /* This token limits the room to one member. */
    set_text(EMNET_OPTION_ACCESS_TOKEN, getenv("SOLO_TOKEN"));
    start(&bob, URL);
    while (strcmp(expect(bob, EMNET_EVENT_STATUS)->code, "CHAIN_FULL") != 0) {}
}

static void a_secret_file_keeps_the_id_until_the_node_leaves(void) {
    set_text(EMNET_OPTION_SECRET_FILE, "secret");
    const emnet_id first = join(&ada, "ada");
    /* An unread message is gone as soon as the call returns. */
    OK(emnet_send_to(ada, first, "unread", 6, 0));
    OK(FINISH(emnet_flush(ada, &call)));
    OK(emnet_detach(ada, NULL));
    emnet_event_free(event);
    CHECK(emnet_next_event(ada, PATIENCE_MS, &event) == EMNET_OK && event->kind == EMNET_EVENT_ENDED);
    OK(FINISH(emnet_detach(ada, &call)));
    CHECK(join(&ada, "detached") == first);
    CHECK(join(&ada, "freed") == first);
    OK(FINISH(emnet_leave(ada, &call)));
    CHECK(join(&ada, "left") != first);
}

static void a_frozen_host_is_away_and_back(void) {
    set(EMNET_OPTION_GRACE_MS, 30000);
    set(EMNET_OPTION_WATCH_AWAY, 1);
    int ids[2];
    CHECK(pipe(ids) == 0);
    const pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        ada_id = join(&ada, "ada");
        CHECK(write(ids[1], &ada_id, sizeof ada_id) > 0);
        expect(ada, EMNET_EVENT_LEFT);
        _exit(0);
    }
    CHECK(read(ids[0], &ada_id, sizeof ada_id) > 0);
    join(&bob, "bob");
    OK(FINISH(emnet_linked(bob, &call)));
    const uint64_t epoch = expect(bob, EMNET_EVENT_HOST)->epoch;
    kill(child, SIGSTOP);
    OK(emnet_broadcast(bob, "anybody?", 8, 0));
    CHECK(expect(bob, EMNET_EVENT_AWAY)->id == ada_id);
    CHECK(FINISH(emnet_members(bob, &call)) == EMNET_OK && answer->members.items[0]->is_away);
    kill(child, SIGCONT);
    CHECK(expect(bob, EMNET_EVENT_BACK)->id == ada_id);
    CHECK(FINISH(emnet_host(bob, &call)) == EMNET_OK && answer->id == ada_id && answer->epoch == epoch);
    OK(FINISH(emnet_leave(bob, &call)));
    int status;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
}

static void nothing_waits_for_a_service_that_is_down(void) {
    start(&ada, "emnet://127.0.0.1:8099");
    OK(emnet_broadcast_unreliable(ada, "", 0));
    CHECK(strstr(expect(ada, EMNET_EVENT_STATUS)->text, "8099") && event->id == EMNET_NOBODY);
    CHECK(strcmp(event->code, "NO_SERVICE") == 0);
    CHECK(emnet_get_id(ada, &ada_id) == EMNET_AGAIN && ada_id == EMNET_NOBODY);
    emnet_call *calls[256];
    for (int i = 0; i < 256; i++) OK(emnet_joined(ada, &calls[i]));
    FAILS(emnet_joined(ada, &call), EMNET_BUSY, "256");
    for (int i = 0; i < 256; i++) emnet_call_free(calls[i]);
    while (emnet_joined(ada, &call) == EMNET_BUSY) pause_ms(1);
    CHECK(emnet_call_wait(call, 0, NULL) == EMNET_AGAIN);

    set_text(EMNET_OPTION_SECRET_FILE, "missing/secret");
    start(&ada, URL);
    /* The call and the event outlive their node. */
    CHECK(emnet_call_wait(call, EMNET_FOREVER, NULL) == EMNET_ENDED && strstr(event->text, "8099"));
    FAILS(FINISH(emnet_joined(ada, &call)), EMNET_SYSTEM, "missing/secret");
    CHECK(expect(ada, EMNET_EVENT_ENDED)->result == EMNET_SYSTEM);
    OK(emnet_join("emnet://missing.test", NULL, &bob));
    CHECK(expect(bob, EMNET_EVENT_ENDED)->result == EMNET_UNKNOWN_HOST && strcmp(event->code, "UNKNOWN_HOST") == 0);
}

#define NO_NULL(call) FAILS(call, EMNET_INVALID, "NULL")
#define NO_UTF8(call) FAILS(call, EMNET_INVALID, "UTF-8")

static void bad_input_gets_a_code_and_a_message(void) {
    emnet_link_stats link;
    uint64_t count;
    emnet_node *node = (emnet_node *)large;
    FAILS(emnet_join("ftp://127.0.0.1", NULL, &node), EMNET_INVALID, "emnet");
    CHECK(!node);
    start(&ada, URL);
    emnet_result (*const queries[])(const emnet_node *, emnet_call **) = {
        emnet_joined, emnet_linked, emnet_flush, emnet_members, emnet_host, emnet_state};
    for (size_t i = 0; i < sizeof queries / sizeof *queries; i++) {
        call = (emnet_call *)large;
        NO_NULL(queries[i](NULL, &call));
        CHECK(!call);
        NO_NULL(queries[i](ada, NULL));
    }
    /* First the handle is NULL, and then the other pointer. */
    for (int i = 0; i < 2; i++) {
        const char *text = i ? NULL : "x";
        node = i ? ada : NULL;
        NO_NULL(emnet_options_set_text(i ? options : NULL, EMNET_OPTION_NAME, text));
        NO_NULL(emnet_join(text, NULL, i ? &bob : NULL));
        NO_NULL(emnet_broadcast(node, text, 1, 0));
        NO_NULL(emnet_send_to(node, 1, text, 1, 0));
        NO_NULL(emnet_broadcast_unreliable(node, text, 1));
        NO_NULL(emnet_send_unreliable_to(node, 1, text, 1));
        NO_NULL(emnet_send_to_neighbour(node, EMNET_HEAD, text, 1, 0));
        NO_NULL(emnet_set_state(node, 0, 0, text, 1, NULL));
        NO_NULL(emnet_set_data(node, text, NULL));
        NO_NULL(emnet_set_access_token(node, text, NULL));
        NO_NULL(emnet_remove_member(node, 1, text, 0, NULL));
        NO_NULL(emnet_flush_to(node, 1, i ? NULL : &call));
        NO_NULL(emnet_next_event(node, 0, i ? NULL : &event));
        NO_NULL(emnet_get_link_stats(node, 1, i ? NULL : &link, sizeof link));
        NO_NULL(emnet_get_rejected(node, i ? NULL : &count));
        NO_NULL(emnet_get_id(node, i ? NULL : &ada_id));
        NO_NULL(emnet_get_host(node, i ? NULL : &ada_id, NULL));
        NO_NULL(emnet_get_state_version(node, i ? NULL : &count));
    }
    NO_NULL(emnet_options_new(NULL));
    NO_NULL(emnet_options_set_number(NULL, EMNET_OPTION_STRICT, 1));
    NO_NULL(emnet_set_closed(NULL, true, NULL));
    NO_NULL(emnet_leave(NULL, NULL));
    NO_NULL(emnet_detach(NULL, NULL));
    NO_NULL(emnet_call_wait(NULL, 0, NULL));
    emnet_options_free(NULL);

    NO_UTF8(emnet_join("\xff", NULL, &node));
    NO_UTF8(emnet_options_set_text(options, EMNET_OPTION_NAME, "b\xf6"));
    NO_UTF8(emnet_set_data(ada, "\xc3", NULL));
    NO_UTF8(emnet_set_access_token(ada, "\x80", NULL));
    NO_UTF8(emnet_remove_member(ada, 1, "\xed\xa0\x80", 0, NULL));

    FAILS(emnet_broadcast(ada, "x", (size_t)-1, 0), EMNET_TOO_LARGE, "16777216");
    FAILS(emnet_send_to(ada, 1, large, sizeof large + 1, 0), EMNET_TOO_LARGE, "16777217");
    FAILS(emnet_broadcast_unreliable(ada, large, 1181), EMNET_TOO_LARGE, "1180");
    FAILS(emnet_send_unreliable_to(ada, 1, large, 1181), EMNET_TOO_LARGE, "1180");
    FAILS(emnet_send_to_neighbour(ada, EMNET_HEAD, large, 1201, 0), EMNET_TOO_LARGE, "1200");
    FAILS(emnet_set_state(ada, 0, 0, large, 16385, NULL), EMNET_TOO_LARGE, "16384");
    FAILS(emnet_options_set_text(options, EMNET_OPTION_NAME, memset(large, 'x', 33)), EMNET_TOO_LARGE, "32");
    FAILS(emnet_options_set_number(options, EMNET_OPTION_GRACE_MS, 30001), EMNET_TOO_LARGE, "30000");

    FAILS(emnet_options_set_number(options, 9999, 1), EMNET_INVALID, emnet_version());
    FAILS(emnet_options_set_text(options, EMNET_OPTION_STRICT, "1"), EMNET_INVALID, "text");
    FAILS(emnet_options_set_text(options, EMNET_OPTION_EXCLUDE_NETWORKS, "10.0.0.0/8,x"), EMNET_INVALID, "network");
    FAILS(emnet_send_to(ada, EMNET_NOBODY, "x", 1, 0), EMNET_INVALID, "EMNET_NOBODY");
    FAILS(emnet_send_to_neighbour(ada, 7, "x", 1, 0), EMNET_INVALID, "EMNET_HEAD");
    FAILS(emnet_get_link_stats(ada, 1, &link, 8), EMNET_INVALID, "sizeof");
    FAILS(emnet_get_host(ada, &ada_id, NULL), EMNET_INVALID, "EMNET_OPTION_WATCH_MEMBERS");
    FAILS(emnet_get_state_version(ada, &count), EMNET_INVALID, "EMNET_OPTION_WATCH_ROOM");
    start(&bob, URL);
    set_text(EMNET_OPTION_ROOM, "a/b");
    FAILS(emnet_join(URL, options, &node), EMNET_INVALID, "a/b");
    /* None of this has queued a message or harmed the node. */
    OK(FINISH(emnet_joined(ada, &call)));
    OK(FINISH(emnet_flush(ada, &call)));
}

static long peak_kib(void) {
    struct rusage usage;
    CHECK(getrusage(RUSAGE_SELF, &usage) == 0);
    return usage.ru_maxrss;
}

static void a_huge_argument_is_refused_at_once_and_by_its_own_limit(void) {
    enum { SIZE = 1 << 28 };
    char *huge = calloc(SIZE + 1, 1);
    memset(huge, 'x', SIZE);
    join(&ada, "ada");
    const long peak = peak_kib();
    const clock_t start = clock();
    emnet_node *node;
    FAILS(emnet_set_state(ada, 0, 0, huge, SIZE, NULL), EMNET_TOO_LARGE, "state is over its limit of 16384");
    FAILS(FINISH(emnet_set_data(ada, huge, &call)), EMNET_TOO_LARGE, "data is over its limit of 256");
    FAILS(FINISH(emnet_remove_member(ada, 7, huge, 0, &call)), EMNET_TOO_LARGE, "removal is over its limit of 128");
    FAILS(FINISH(emnet_remove_member(ada, 7, "", 86400001, &call)), EMNET_TOO_LARGE, "ban is over its limit of 24");
    FAILS(emnet_options_set_text(options, EMNET_OPTION_NAME, huge), EMNET_TOO_LARGE, "limit of 32");
    FAILS(emnet_options_set_text(options, EMNET_OPTION_SECRET_FILE, huge), EMNET_TOO_LARGE, "65536");
    FAILS(emnet_join(huge, NULL, &node), EMNET_INVALID, "65536");
    CHECK(clock() - start < CLOCKS_PER_SEC && peak_kib() - peak < 64 * 1024);
    OK(FINISH(emnet_set_data(ada, huge + SIZE - 256, &call)));
    free(huge);
}

enum { THREADS = 4, MESSAGES_EACH = 500 };
static int received;

static void *send_many(void *unused) {
    for (int i = 0; i < MESSAGES_EACH; i++) OK(emnet_broadcast(ada, large, 1000, EMNET_FOREVER));
    return unused;
}

static void *read_to_the_end(void *unused) {
    for (emnet_event *next; emnet_next_event(bob, EMNET_FOREVER, &next) == EMNET_OK; emnet_event_free(next))
        if (next->kind == EMNET_EVENT_MESSAGE && __sync_add_and_fetch(&received, 1) == THREADS * MESSAGES_EACH)
            OK(emnet_leave(bob, NULL));
    return unused;
}

static void threads_share_a_node(void) {
    join_two();
    pthread_t threads[2 * THREADS];
    for (int i = 0; i < 2 * THREADS; i++)
        CHECK(pthread_create(&threads[i], NULL, i % 2 ? send_many : read_to_the_end, NULL) == 0);
    for (int i = 0; i < 2 * THREADS; i++) pthread_join(threads[i], NULL);
    CHECK(received == THREADS * MESSAGES_EACH);
}

static void the_thread_of_a_node_takes_no_signal(void) {
    join(&ada, "ada");
    sigset_t signals, before;
    sigemptyset(&signals);
    sigaddset(&signals, SIGPIPE);
    pthread_sigmask(SIG_BLOCK, &signals, &before);
    CHECK(!sigismember(&before, SIGPIPE));
    /* If any thread accepted this signal, it would end the process. */
    signal(SIGPIPE, SIG_DFL);
    kill(getpid(), SIGPIPE);
    OK(FINISH(emnet_members(ada, &call)));
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    void (*run)(void) = NULL;
    CASE(every_send_arrives);
    CASE(members_call_each_other);
    CASE(a_slow_member_fills_only_its_own_buffer);
    CASE(the_host_runs_its_room);
    CASE(getters_follow_the_events_that_were_taken);
    CASE(tokens_admit);
    CASE(a_freed_node_delivers_its_last_words);
    CASE(a_secret_file_keeps_the_id_until_the_node_leaves);
    CASE(a_frozen_host_is_away_and_back);
    CASE(nothing_waits_for_a_service_that_is_down);
    CASE(bad_input_gets_a_code_and_a_message);
    CASE(a_huge_argument_is_refused_at_once_and_by_its_own_limit);
    CASE(threads_share_a_node);
    CASE(the_thread_of_a_node_takes_no_signal);
    CHECK(run);
    OK(emnet_options_new(&options));
    set_text(EMNET_OPTION_ROOM, argv[1]);
    run();
    emnet_node_free(ada);
    emnet_node_free(bob);
    emnet_node_free(cy);
    emnet_options_free(options);
    emnet_call_free(call);
    emnet_event_free(event);
    return 0;
}
