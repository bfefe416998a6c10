/*
 * An undo log for the tables and upvalues of a snapshot. snapshot.rs describes its use.
 *
 * Scripts change objects only through lvm.c and lapi.c. This file intercepts the calls with which those two find a
 * table's slot or notify the collector of a write. The log is a Lua table, which keeps the old values alive.
 */

#if defined(lapi_c) || defined(lvm_c)

#include "lgc.h"
#include "lstate.h"
#include "ltable.h"

/* The one bit of an object's `marked` field that the collector does not use. */
#define SNAPSHOT_BIT 7
#define in_snapshot(object) testbit(obj2gco(object)->gch.marked, SNAPSHOT_BIT)

void kv_log_write(lua_State *L, GCObject *object, const TValue *key, const TValue *old);
TValue *kv_log_slot(lua_State *L, Table *table, const TValue *key);

#ifdef lapi_c

/*
 * The registry's key for the snapshot, as in snapshot.rs. The snapshot maps 0 to the length of the log, the following
 * integers to the object, key and old value of each write, and each upvalue to its original value.
 */
#define SNAPSHOT_KEY 1
#define WRITES_MAX 16384
/* In place of the length. */
#define INVALID (-1)

static Table *snapshot(lua_State *L) {
    return hvalue(luaH_getnum(hvalue(registry(L)), SNAPSHOT_KEY));
}

static int log_length(lua_State *L) {
    return (int)nvalue(luaH_getnum(snapshot(L), 0));
}

static void set_log_length(lua_State *L, int length) {
    setnvalue(luaH_setnum(L, snapshot(L), 0), length);
}

static TValue value_of(GCObject *object) {
    TValue value;
    value.value.gc = object;
    value.tt = object->gch.tt;
    return value;
}

/* Takes copies, because the table may be resized. */
static void store(lua_State *L, Table *table, TValue key, TValue value) {
    setobj2t(L, luaH_set(L, table, &key), &value);
    luaC_barriert(L, table, &value);
}

/* Replaces an item of the log, and returns the previous one. */
static TValue exchange(lua_State *L, int position, TValue item) {
    TValue key, previous = *luaH_getnum(snapshot(L), position);
    setnvalue(&key, position);
    store(L, snapshot(L), key, item);
    return previous;
}

void kv_log_write(lua_State *L, GCObject *object, const TValue *key, const TValue *old) {
    int length = log_length(L);
    /* The log also stays invalid if an allocation below fails. */
    set_log_length(L, INVALID);
    if (length == INVALID || length == 3 * WRITES_MAX || object->gch.tt == LUA_TFUNCTION) {
        return;
    }
    exchange(L, length + 1, value_of(object));
    exchange(L, length + 2, *key);
    exchange(L, length + 3, *old);
    set_log_length(L, length + 3);
    if (object->gch.tt == LUA_TUPVAL) {
        /* One entry restores it, however often it is written. */
        resetbit(object->gch.marked, SNAPSHOT_BIT);
    }
}

TValue *kv_log_slot(lua_State *L, Table *table, const TValue *key) {
    int length = log_length(L);
    /* A table can lose entries if an allocation fails while it is resized. */
    set_log_length(L, INVALID);
    TValue *slot = luaH_set(L, table, key);
    set_log_length(L, length);
    kv_log_write(L, obj2gco(table), key, slot);
    return slot;
}

void kv_invalidate_snapshot(lua_State *L, const void *table) {
    if (in_snapshot(table)) {
        set_log_length(L, INVALID);
    }
}

/* Adds the objects that are newer than the snapshot's own table. Lua lists its objects from newest to oldest. */
int kv_finish_snapshot(lua_State *L) {
    set_log_length(L, 0);
    for (GCObject *object = G(L)->rootgc; object != obj2gco(snapshot(L)); object = object->gch.next) {
        if (isdead(G(L), object)) {
            continue;
        }
        l_setbit(object->gch.marked, SNAPSHOT_BIT);
        if (object->gch.tt == LUA_TUPVAL) {
            /* Lua reports the write of an upvalue only afterwards. */
            store(L, snapshot(L), value_of(object), *gco2uv(object)->v);
        } else if (object->gch.tt == LUA_TTHREAD) {
            set_log_length(L, INVALID);
        }
    }
    return 0;
}

/* Undoes the writes from last to first, and pushes whether that was possible. */
int kv_restore_snapshot(lua_State *L) {
    int length = log_length(L);
    for (; length > 0; length -= 3) {
        TValue object = exchange(L, length - 2, *luaO_nilobject);
        TValue key = exchange(L, length - 1, *luaO_nilobject);
        TValue old = exchange(L, length, *luaO_nilobject);
        if (ttistable(&object)) {
            store(L, hvalue(&object), key, old);
        } else {
            UpVal *upvalue = gco2uv(gcvalue(&object));
            setobj(L, upvalue->v, luaH_get(snapshot(L), &object));
            luaC_barrier(L, upvalue, upvalue->v);
            l_setbit(upvalue->marked, SNAPSHOT_BIT);
        }
    }
    set_log_length(L, length);
    setbvalue(L->top++, length != INVALID);
    return 1;
}

#endif

static inline TValue *logged_set(lua_State *L, Table *table, const TValue *key) {
    return in_snapshot(table) ? kv_log_slot(L, table, key) : luaH_set(L, table, key);
}

static inline TValue *logged_setnum(lua_State *L, Table *table, int position) {
    TValue key;
    setnvalue(&key, position);
    return in_snapshot(table) ? kv_log_slot(L, table, &key) : luaH_setnum(L, table, position);
}

/* `object` is an upvalue, or a C function that has changed one of its own. */
static inline void logged_barrier(lua_State *L, GCObject *object, const TValue *value) {
    luaC_barrier(L, object, value);
    if (in_snapshot(object)) {
        kv_log_write(L, object, luaO_nilobject, luaO_nilobject);
    }
}

#define luaH_set logged_set
#define luaH_setnum logged_setnum
#undef luaC_barrier
#define luaC_barrier(L, object, value) logged_barrier(L, obj2gco(object), value)

#endif
