/* What compiled programs rely on, on a 64-bit system. A release may add lines here, and change none. */
#include <emnetchain.h>

#define AT(type, field, offset) _Static_assert(offsetof(type, field) == offset, #field)
#define IS(name, number) _Static_assert(name == number, #name)

AT(emnet_bytes, data, 0);
AT(emnet_bytes, size, 8);

AT(emnet_member, id, 0);
AT(emnet_member, name, 8);
AT(emnet_member, data, 16);
AT(emnet_member, key, 24);
AT(emnet_member, user, 32);
AT(emnet_member, moderate, 40);
AT(emnet_member, is_exclusive, 41);
AT(emnet_member, is_away, 42);
AT(emnet_member, may_write, 43);

AT(emnet_event, kind, 0);
AT(emnet_event, result, 4);
AT(emnet_event, id, 8);
AT(emnet_event, bytes, 16);
AT(emnet_event, text, 32);
AT(emnet_event, code, 40);
AT(emnet_event, key, 48);
AT(emnet_event, member, 56);
AT(emnet_event, epoch, 64);
AT(emnet_event, version, 72);
AT(emnet_event, messages, 80);
AT(emnet_event, side, 88);
AT(emnet_event, is_broadcast, 92);
AT(emnet_event, is_final, 93);
AT(emnet_event, is_relayed, 94);
AT(emnet_event, is_encrypted, 95);
AT(emnet_event, is_reliable, 96);
AT(emnet_event, request, 104);

AT(emnet_member_list, items, 0);
AT(emnet_member_list, count, 8);

AT(emnet_answer, id, 0);
AT(emnet_answer, epoch, 8);
AT(emnet_answer, version, 16);
AT(emnet_answer, messages, 24);
AT(emnet_answer, bytes, 32);
AT(emnet_answer, members, 48);
AT(emnet_answer, key, 64);
AT(emnet_answer, is_expected, 72);
AT(emnet_answer, is_closed, 73);
AT(emnet_answer, may_be_handled, 74);

AT(emnet_link_stats, round_trip_ms, 0);
AT(emnet_link_stats, loss, 8);
AT(emnet_link_stats, queued_bytes, 16);
AT(emnet_link_stats, is_relayed, 24);

IS(EMNET_OK, 0);
IS(EMNET_AGAIN, 1);
IS(EMNET_INVALID, 2);
IS(EMNET_TOO_LARGE, 3);
IS(EMNET_ENDED, 4);
IS(EMNET_REFUSED, 5);
IS(EMNET_UNKNOWN_HOST, 6);
IS(EMNET_SYSTEM, 7);
IS(EMNET_INTERNAL, 8);
IS(EMNET_NO_LINK, 9);
IS(EMNET_LOST, 20);
IS(EMNET_NOT_RECEIVED, 21);
IS(EMNET_ALONE, 22);
IS(EMNET_UNCONFIRMED, 23);
IS(EMNET_NOT_HOST, 40);
IS(EMNET_CONFLICT, 41);
IS(EMNET_NO_SUCH_MEMBER, 42);
IS(EMNET_FORBIDDEN, 43);
IS(EMNET_FULL, 44);
IS(EMNET_BUSY, 45);
IS(EMNET_DISABLED, 46);
IS(EMNET_UNSUPPORTED, 47);
IS(EMNET_UNAVAILABLE, 48);
IS(EMNET_REJECTED, 60);
IS(EMNET_TIMEOUT, 61);
IS(EMNET_GONE, 62);
IS(EMNET_NO_HANDLER, 63);
IS(EMNET_EVENT_MESSAGE, 1);
IS(EMNET_EVENT_GAP, 2);
IS(EMNET_EVENT_UNREACHED, 3);
IS(EMNET_EVENT_STATUS, 4);
IS(EMNET_EVENT_ENDED, 5);
IS(EMNET_EVENT_JOINED, 6);
IS(EMNET_EVENT_LEFT, 7);
IS(EMNET_EVENT_HOST, 8);
IS(EMNET_EVENT_UPDATED, 9);
IS(EMNET_EVENT_STATE, 10);
IS(EMNET_EVENT_AWAY, 11);
IS(EMNET_EVENT_BACK, 12);
IS(EMNET_EVENT_WATCH_FAILED, 13);
IS(EMNET_EVENT_UP, 14);
IS(EMNET_EVENT_LINK, 15);
IS(EMNET_EVENT_DOWN, 16);
IS(EMNET_EVENT_REQUEST, 17);
IS(EMNET_NO_SIDE, 0);
IS(EMNET_TAIL, 1);
IS(EMNET_HEAD, 2);
IS(EMNET_OPTION_ROOM, 1);
IS(EMNET_OPTION_NAME, 2);
IS(EMNET_OPTION_DATA, 3);
IS(EMNET_OPTION_TOKEN, 4);
IS(EMNET_OPTION_ACCESS_TOKEN, 5);
IS(EMNET_OPTION_CA_FILE, 6);
IS(EMNET_OPTION_SECRET_FILE, 7);
IS(EMNET_OPTION_EXCLUDE_NETWORKS, 8);
IS(EMNET_OPTION_GRACE_MS, 100);
IS(EMNET_OPTION_UNRELIABLE_RATE, 101);
IS(EMNET_OPTION_EVENT_QUEUE_BYTES, 102);
IS(EMNET_OPTION_SEATS, 103);
IS(EMNET_OPTION_WATCH_MEMBERS, 200);
IS(EMNET_OPTION_WATCH_ROOM, 201);
IS(EMNET_OPTION_WATCH_AWAY, 202);
IS(EMNET_OPTION_WATCH_DELIVERY, 203);
IS(EMNET_OPTION_STRICT, 204);
IS(EMNET_OPTION_REQUIRE_ENCRYPTION, 205);
IS(EMNET_OPTION_DIRECT_LINKS, 206);
IS(EMNET_OPTION_RECEIVE, 207);
IS(EMNET_OPTION_QUICK_MATCH, 208);
IS(EMNET_OPTION_TAKE_REQUESTS, 209);
