/* A game loop that never waits for the network: game emnet://127.0.0.1/arena NAME
 *
 * Each player walks along a line. Its position is sent unreliably in every frame, because the next
 * frame replaces a lost position. Each lap is announced reliably. A call asks each newcomer who it
 * is, and the game answers such calls with its name. Ctrl-C leaves the game.
 * This file is both C99 and C++: cc game.c $(pkg-config --cflags --libs emnetchain) -o game */
#define _POSIX_C_SOURCE 200809L
#include <emnetchain.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#ifdef _WIN32
#include <windows.h>
#else
#include <poll.h>
#define Sleep(milliseconds) poll(NULL, 0, milliseconds)
#endif

enum { FRAME_MS = 33, LAP_FRAMES = 30, LEAVE_FRAMES = 15 };
/* A message is its kind and one byte. */
enum { POSITION = 'P', LAP = 'L' };

static volatile sig_atomic_t is_quitting;
static void quit(int number) { is_quitting = number; }

/* Returns false if the function should be tried in a later frame, or the last event is near. */
static bool check(emnet_result result) {
    if (result == EMNET_OK || result == EMNET_AGAIN || result == EMNET_ENDED) return result == EMNET_OK;
    fprintf(stderr, "%s\n", emnet_last_error());
    exit(1);
}

/* Players get a translation of an event's code. Its text is for the log. */
static const char *translate(const char *code) {
    if (strcmp(code, "NO_SERVICE") == 0) return "Connecting...";
    if (strcmp(code, "CHAIN_FULL") == 0) return "The room is full. Waiting for a place...";
    return "Network error.";
}

static void show(emnet_node *node, const emnet_event *event) {
    if (event->kind == EMNET_EVENT_MESSAGE && event->bytes.size == 2) {
        const int kind = event->bytes.data[0], value = event->bytes.data[1];
        emnet_link_stats link;
        if (kind == LAP) printf("n%" PRIu64 " has run lap %d\n", event->id, value);
        if (kind == POSITION && value == LAP_FRAMES / 2) { /* a real game draws every position */
            printf("n%" PRIu64 " is halfway", event->id);
            if (emnet_get_link_stats(node, event->id, &link, sizeof link) == EMNET_OK)
                printf(", ping %.0f ms", link.round_trip_ms);
            printf("\n");
        }
    }
    if (event->kind == EMNET_EVENT_JOINED) printf("%s is n%" PRIu64 "\n", event->member->name, event->id);
    if (event->kind == EMNET_EVENT_LEFT) printf("n%" PRIu64 " has left (%s)\n", event->id, event->code);
    if (event->kind == EMNET_EVENT_HOST) printf("the host is n%" PRIu64 "\n", event->id);
    if (event->kind == EMNET_EVENT_GAP) printf("missed laps of n%" PRIu64 "\n", event->id);
    if (event->kind != EMNET_EVENT_DOWN && *event->text) {
        printf("%s\n", translate(event->code));
        fprintf(stderr, "%s: %s\n", event->code, event->text);
    }
    fflush(stdout);
}

/* A real game keeps a call for each newcomer. This one follows only the latest. */
static emnet_call *question;

static void talk(emnet_node *node, const emnet_event *event, const char *name) {
    emnet_id own;
    if (event->kind == EMNET_EVENT_REQUEST) check(emnet_respond(node, event->id, event->request, name, strlen(name), 0));
    if (event->kind == EMNET_EVENT_JOINED && check(emnet_get_id(node, &own)) && event->id != own) {
        emnet_call_free(question);
        check(emnet_request(node, event->id, "who?", 4, 5000, &question));
    }
}

static void poll_question(void) {
    const emnet_answer *answer;
    const emnet_result result = question ? emnet_call_wait(question, 0, &answer) : EMNET_AGAIN;
    if (result == EMNET_AGAIN) return;
    /* The answer is any bytes, which could control the terminal. */
    if (result == EMNET_OK) printf("a newcomer answers with %zu bytes\n", answer->bytes.size);
    fflush(stdout);
    emnet_call_free(question);
    question = NULL;
}

int main(int argc, char **argv) {
    if (argc != 3) {
        fprintf(stderr, "usage: game URL NAME\n");
        return 2;
    }
    signal(SIGINT, quit);
    emnet_options *options;
    emnet_node *node;
    check(emnet_options_new(&options));
    check(emnet_options_set_text(options, EMNET_OPTION_NAME, argv[2]));
    check(emnet_options_set_number(options, EMNET_OPTION_WATCH_MEMBERS, 1));
    check(emnet_options_set_number(options, EMNET_OPTION_TAKE_REQUESTS, 1));
    check(emnet_options_set_number(options, EMNET_OPTION_GRACE_MS, 10000));
    check(emnet_join(argv[1], options, &node));
    emnet_options_free(options);

    int status = -1;
    for (unsigned frame = 0, laps_sent = 0, frames_leaving = 0; status < 0; frame++) {
        const uint8_t position[] = {POSITION, (uint8_t)(frame % LAP_FRAMES)};
        const uint8_t lap[] = {LAP, (uint8_t)(laps_sent + 1)};
        check(emnet_broadcast_unreliable(node, position, sizeof position));
        if (laps_sent < frame / LAP_FRAMES && check(emnet_broadcast(node, lap, sizeof lap, 0))) laps_sent++;
        /* The frames go on while the node delivers its last messages. Without a network that takes
         * 15 seconds, so give up after half a second. */
        if (is_quitting) check(emnet_leave(node, NULL));
        if (is_quitting && ++frames_leaving > LEAVE_FRAMES) status = 0;

        emnet_event *event;
        while (check(emnet_next_event(node, 0, &event))) {
            show(node, event);
            talk(node, event, argv[2]);
            if (event->kind == EMNET_EVENT_ENDED) status = event->result != EMNET_OK;
            emnet_event_free(event);
        }
        poll_question();
        Sleep(FRAME_MS);
    }
    emnet_call_free(question);
    emnet_node_free(node);
    return status;
}
