/* A panic in a node is reported as a crash. Only a debug build has a way to cause it. */
#include "support.h"

int main(void) {
    emnet_node *node;
    OK(emnet_join("emnet://127.0.0.1/emnetchain-test-crash", NULL, &node));
    CHECK(expect(node, EMNET_EVENT_ENDED)->result == EMNET_INTERNAL);
    FAILS(emnet_broadcast(node, "hello", 5, 0), EMNET_INTERNAL, "the node has crashed");
    return 0;
}
