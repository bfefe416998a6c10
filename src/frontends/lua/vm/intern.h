/*
 * Replaces the function with which Lua 5.1 interns strings.
 *
 * Lua hashes at most 32 bytes of a string. Strings that differ only in the other bytes all collide, so creating them,
 * or using them as table keys, takes quadratic time. The replacement hashes every byte.
 */

#ifdef lstring_c

#include "lstring.h"

/* Defined in intern.rs. */
unsigned int kv_lua_hash(const char *bytes, size_t length);

/* Defined in lstring.c. */
static TString *newlstr(lua_State *L, const char *bytes, size_t length, unsigned int hash);

TString *luaS_newlstr(lua_State *L, const char *bytes, size_t length) {
    global_State *global = G(L);
    unsigned int hash = kv_lua_hash(bytes, length);
    for (GCObject *entry = global->strt.hash[lmod(hash, global->strt.size)]; entry; entry = entry->gch.next) {
        TString *string = rawgco2ts(entry);
        if (string->tsv.hash != hash || string->tsv.len != length || memcmp(getstr(string), bytes, length) != 0) {
            continue;
        }
        /* The collector must not free a string that is in use again. */
        if (isdead(global, entry)) {
            changewhite(entry);
        }
        return string;
    }
    return newlstr(L, bytes, length, hash);
}

size_t kv_longest_string(lua_State *L) {
    size_t longest = 0;
    for (int bucket = 0; bucket < G(L)->strt.size; bucket++) {
        for (GCObject *entry = G(L)->strt.hash[bucket]; entry; entry = entry->gch.next) {
            longest = gco2ts(entry)->len > longest ? gco2ts(entry)->len : longest;
        }
    }
    return longest;
}

/* Renames the definition that follows in lstring.c. */
#define luaS_newlstr luaS_newlstr_unused

#endif
