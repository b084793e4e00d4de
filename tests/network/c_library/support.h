/* What the C tests share. */
#define _POSIX_C_SOURCE 200809L
#include <emnetchain.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { PATIENCE_MS = 30000 };

#define CHECK(condition)                                                                       \
    do {                                                                                       \
        if (!(condition)) {                                                                    \
            fprintf(stderr, "%s:%d: %s\nlast error: %s\n", __FILE__, __LINE__, #condition,     \
                    emnet_last_error());                                                       \
            _exit(1);                                                                          \
        }                                                                                      \
    } while (0)
#define OK(call) CHECK((call) == EMNET_OK)
#define FAILS(call, result, text) CHECK((call) == (result) && strstr(emnet_last_error(), text))
#define CASE(name) if (strcmp(argv[1], #name) == 0) run = name

/* The latest call and event. Each is freed when the next replaces it. */
static emnet_call *call;
static const emnet_answer *answer;
static emnet_event *event;

/* Runs a function that starts `call`, and returns the call's outcome. */
#define FINISH(start) (emnet_call_free(call), finish(start))

static inline emnet_result finish(emnet_result started) {
    OK(started);
    return emnet_call_wait(call, PATIENCE_MS, &answer);
}

static inline const emnet_event *expect(emnet_node *node, emnet_event_kind kind) {
    do {
        emnet_event_free(event);
        OK(emnet_next_event(node, PATIENCE_MS, &event));
    } while (event->kind != kind);
    return event;
}

static inline bool has(emnet_bytes bytes, const char *text) {
    return bytes.size == strlen(text) && memcmp(bytes.data, text, bytes.size) == 0;
}

static inline void pause_ms(int milliseconds) { poll(NULL, 0, milliseconds); }
