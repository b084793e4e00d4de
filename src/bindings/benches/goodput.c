/* The C side of goodput.py: goodput URL send|receive SIZE SECONDS */
#define _POSIX_C_SOURCE 200809L
#include <emnetchain.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

static const double WARM_UP_SECONDS = 0.5;

static void fail(const char *why) {
    fprintf(stderr, "%s\n", why);
    exit(1);
}

static void check(emnet_result result) {
    if (result != EMNET_OK) fail(emnet_last_error());
}

static void send_forever(emnet_node *node, size_t size) {
    void *message = calloc(size, 1);
    if (!message) fail("out of memory");
    for (uint64_t number = 0;; number++) {
        memcpy(message, &number, sizeof number);
        check(emnet_broadcast(node, message, size, EMNET_FOREVER));
    }
}

static void receive(emnet_node *node, size_t size, double seconds) {
    uint64_t total = 0, measured = 0;
    for (double start = 0, now = 0; now < start + seconds;) {
        emnet_event *event;
        check(emnet_next_event(node, EMNET_FOREVER, &event));
        if (event->kind == EMNET_EVENT_MESSAGE) {
            if (event->bytes.size != size || memcmp(event->bytes.data, &total, sizeof total) != 0)
                fail("a message is wrong");
            struct timespec time;
            clock_gettime(CLOCK_MONOTONIC, &time);
            now = time.tv_sec + time.tv_nsec / 1e9;
            if (total++ == 0) start = now + WARM_UP_SECONDS;
            measured += now >= start && now < start + seconds;
        }
        emnet_event_free(event);
    }
    printf("%" PRIu64 " %" PRIu64 "\n", measured, total);
}

int main(int argc, char **argv) {
    if (argc != 5) fail("usage: goodput URL send|receive SIZE SECONDS");
    emnet_options *options;
    emnet_node *node;
    emnet_call *linked;
    check(emnet_options_new(&options));
    check(emnet_options_set_number(options, EMNET_OPTION_REQUIRE_ENCRYPTION, 1));
    check(emnet_join(argv[1], options, &node));
    check(emnet_linked(node, &linked));
    check(emnet_call_wait(linked, EMNET_FOREVER, NULL));
    const size_t size = strtoul(argv[3], NULL, 10);
    if (strcmp(argv[2], "send") == 0) send_forever(node, size);
    receive(node, size, atof(argv[4]));
    return 0;
}
