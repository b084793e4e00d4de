/* Polls an idle node and an unfinished call between two writes, for strace to watch. */
#include "support.h"

int main(void) {
    emnet_node *node;
    OK(emnet_join("emnet://127.0.0.1/polling", NULL, &node));
    OK(FINISH(emnet_joined(node, &call)));
    while (emnet_next_event(node, 500, &event) == EMNET_OK) emnet_event_free(event);
    emnet_call *linked;
    OK(emnet_linked(node, &linked));
    pause_ms(500);
    CHECK(write(1, "begin", 5) == 5);
    for (int i = 0; i < 100000; i++) {
        CHECK(emnet_next_event(node, 0, &event) == EMNET_AGAIN);
        CHECK(emnet_call_wait(linked, 0, NULL) == EMNET_AGAIN);
    }
    CHECK(write(1, "end", 3) == 3);
    return 0;
}
