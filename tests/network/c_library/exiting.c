/* Exits while nodes run, and threads are inside their functions: exiting MILLISECONDS */
#include "support.h"

#include <pthread.h>

static emnet_node *nodes[3];

static void *send_forever(void *node) {
    for (;;) OK(emnet_broadcast(node, "busy", 4, EMNET_FOREVER));
}

static void *read_forever(void *node) {
    for (emnet_event *next;; emnet_event_free(next)) OK(emnet_next_event(node, EMNET_FOREVER, &next));
}

/* Like the destructor of a static C++ object, this runs after thread-local values are gone. */
static void free_at_exit(void) {
    FAILS(emnet_broadcast(nodes[2], NULL, 1, 0), EMNET_INVALID, "NULL");
    OK(FINISH(emnet_joined(nodes[2], &call)));
    OK(emnet_send_to(nodes[2], answer->id, "bye", 3, PATIENCE_MS));
    while (!has(expect(nodes[2], EMNET_EVENT_MESSAGE)->bytes, "bye")) {}
    OK(FINISH(emnet_leave(nodes[2], &call)));
    emnet_node_free(nodes[2]);
}

int main(int argc, char **argv) {
    CHECK(argc == 2);
    const int milliseconds = atoi(argv[1]);
    char url[64];
    snprintf(url, sizeof url, "emnet://localhost/exiting-%d", milliseconds);
    for (int i = 0; i < 3; i++) OK(emnet_join(url, NULL, &nodes[i]));
    OK(emnet_joined(nodes[2], &call));
    if (milliseconds % 2) atexit(free_at_exit);
    pthread_t thread;
    CHECK(pthread_create(&thread, NULL, send_forever, nodes[0]) == 0);
    CHECK(pthread_create(&thread, NULL, read_forever, nodes[1]) == 0);
    pause_ms(milliseconds);
    return 0;
}
