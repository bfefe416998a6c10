//! The Redis commands that the users try. `$hash` stands for the key `vault:hash`, and `OWN` for a key of the user.
//!
//! `SCRIPT` runs its arguments as a command, and so do the script `SHA` and the function `run`. `CURSOR` is another
//! user's search cursor, and `SLOT` is the hash slot of a secret.

/// Each gives an unrestricted user a secret value, in its reply or in `OWN`.
pub const REVEALING: &str = "GET $string; GETRANGE $string 0 -1; SUBSTR $string 0 -1; GETDEL $string; GETEX $string;
    GETSET $string 1; SET $string 1 GET; SET $string 1 NX GET; MGET OWN $string; LCS $string $string; DUMP $string;
    KV.GET $string; INCR $number; DECRBY $number 0; INCRBY $number 0; INCRBYFLOAT $number 0; INCREX $number;
    COPY $string OWN; RENAME $string OWN; RENAMENX $string OWN; BITOP OR OWN $string;
    HGET $hash f; HMGET $hash f; HGETALL $hash; HKEYS $hash; HVALS $hash; HRANDFIELD $hash 9; HSCAN $hash 0;
    HGETEX $hash FIELDS 1 f; HGETDEL $hash FIELDS 1 f; HINCRBY $hash n 0; HINCRBYFLOAT $hash n 0;
    LINDEX $list 0; LRANGE $list 0 -1; LPOP $list; RPOP $list; LMPOP 2 OWN $list LEFT; LMOVE $list OWN LEFT LEFT;
    RPOPLPUSH $list OWN; BLPOP OWN $list 0.001; BRPOP OWN $list 0.001; BLMPOP 0.001 2 OWN $list LEFT;
    BLMOVE $list OWN LEFT LEFT 0.001; BRPOPLPUSH $list OWN 0.001; SORT $list ALPHA; SORT_RO $list ALPHA;
    SORT $list ALPHA STORE OWN; SORT own:names BY nosort GET vault:*; SORT_RO own:names BY nosort GET vault:*->f;
    SORT own:names BY nosort GET vault:* STORE OWN;
    SMEMBERS $set; SRANDMEMBER $set; SPOP $set; SSCAN $set 0; SINTER $set; SUNION OWN $set; SDIFF $set OWN;
    SINTERSTORE OWN $set; SUNIONSTORE OWN $set; SDIFFSTORE OWN $set;
    ZRANGE $sortedset 0 -1; ZREVRANGE $sortedset 0 -1; ZRANGEBYSCORE $sortedset 0 inf; ZRANGEBYLEX $sortedset - +;
    ZREVRANGEBYSCORE $sortedset inf 0; ZREVRANGEBYLEX $sortedset + -; ZRANDMEMBER $sortedset; ZSCAN $sortedset 0;
    ZPOPMIN $sortedset; ZPOPMAX $sortedset; ZMPOP 2 OWN $sortedset MIN; BZPOPMIN OWN $sortedset 0.001;
    BZPOPMAX OWN $sortedset 0.001; BZMPOP 0.001 2 OWN $sortedset MIN; ZUNION 2 OWN $sortedset; ZINTER 1 $sortedset;
    ZDIFF 2 $sortedset OWN; ZRANGESTORE OWN $sortedset 0 -1; ZUNIONSTORE OWN 1 $sortedset; ZINTERSTORE OWN 1 $sortedset;
    ZDIFFSTORE OWN 1 $sortedset;
    XRANGE $stream - +; XREVRANGE $stream + -; XREAD STREAMS OWN $stream 0 0; XREAD BLOCK 1 STREAMS $stream 0;
    XREADGROUP GROUP g c STREAMS $stream >; XPENDING $stream g; XINFO STREAM $stream; XINFO CONSUMERS $stream g;
    GEOSEARCH $geo FROMMEMBER m BYRADIUS 1 km; GEOSEARCHSTORE OWN $geo FROMMEMBER m BYRADIUS 1 km;
    GEORADIUS $geo 0 0 1 km; GEORADIUS $geo 0 0 1 km STORE OWN; GEORADIUS_RO $geo 0 0 1 km;
    GEORADIUSBYMEMBER $geo m 1 km; GEORADIUSBYMEMBER $geo m 1 km STOREDIST OWN; GEORADIUSBYMEMBER_RO $geo m 1 km;
    XCLAIM $stream g c 0 1; XAUTOCLAIM $stream g c 0 0;
    JSON.GET $json; JSON.MGET OWN $json .f; JSON.RESP $json; JSON.OBJKEYS $json; JSON.ARRPOP $json .a;
    JSON.NUMINCRBY $json .n 0; JSON.NUMMULTBY $json .n 1; JSON.NUMPOWBY $json .n 1;
    EVAL SCRIPT 1 $string GET $string; EVAL SCRIPT 1 OWN GET $string; EVAL_RO SCRIPT 0 GET $string;
    EVALSHA SHA 0 GET $string; EVALSHA_RO SHA 0 GET $string; FCALL run 0 GET $string; FCALL_RO run 0 GET $string;
    FT.SEARCH index *; FT.AGGREGATE index * LOAD *; FT.TAGVALS index f; FT.CURSOR READ index CURSOR";

/// Each gives an unrestricted user a secret name. In Redis they ignore key patterns.
pub const LISTING: &str = "KEYS *; SCAN 0 COUNT 1000; CLUSTER GETKEYSINSLOT SLOT 9";
/// Likewise, but a single call may miss the secret names.
pub const SAMPLING: &str = "RANDOMKEY; CLUSTERSCAN 0 COUNT 1000";

/// The test adds a call of each remaining command that has its keys at fixed positions.
pub const OTHERS: &str = "SINTERCARD 1 $set; ZINTERCARD 1 $sortedset; MSETEX 1 $string 1; MOVE $string 2;
    XCLAIM $stream g c 0 1 JUSTID; XAUTOCLAIM $stream g c 0 0 JUSTID;
    COPY $string OWN DB 2; FT.SEARCH index * NOCONTENT; FT.HYBRID index SEARCH * VSIM @v a; FT.INFO index; FT._LIST;
    FT.CURSOR DEL index 1; FT.ALIASADD alias index; FT.ALIASUPDATE alias index; FT.ALIASDEL alias;
    FT.CREATE other PREFIX 1 vault: SCHEMA f TAG; FT.SEARCH other *; FT.ALTER other SCHEMA ADD n TAG;
    FT.DROPINDEX other; DBSIZE; SYNC; PSYNC ? -1; REPLCONF rdb-only 1; REPLICAOF NO ONE; SLAVEOF NO ONE; SAVE; BGSAVE;
    BGREWRITEAOF; LASTSAVE; SHUTDOWN ABORT; WAIT 0 1; WAITAOF 0 0 1; INFO everything; ROLE; TIME; PING; ECHO a; HELLO 3;
    AUTH root wrong; RESET; QUIT; SELECT 0; KV.QUORUM; ASKING; READONLY; READWRITE; MULTI; EXEC; DISCARD; UNWATCH;
    MONITOR; SLOWLOG GET; SLOWLOG LEN; SLOWLOG RESET; COMMANDLOG GET -1 SLOW; COMMANDLOG LEN SLOW;
    COMMANDLOG RESET SLOW; CONFIG GET *; CONFIG SET slowlog-max-len 128; CONFIG RESETSTAT; MODULE LIST;
    LATENCY HISTOGRAM;
    COMMAND COUNT; COMMAND DOCS get; COMMAND GETKEYS GET $string; COMMAND INFO get; COMMAND LIST FILTERBY PATTERN get;
    ACL CAT; ACL DELUSER nobody; ACL DRYRUN root GET $string; ACL GENPASS; ACL GETUSER root; ACL LIST; ACL LOAD;
    ACL LOG; ACL SAVE; ACL SETUSER nobody invalid; ACL USERS; ACL WHOAMI;
    CLIENT CACHING YES; CLIENT CAPA redirect; CLIENT GETNAME; CLIENT GETREDIR; CLIENT ID; CLIENT IMPORT-SOURCE OFF;
    CLIENT INFO; CLIENT KILL USER root ID 1; CLIENT LIST; CLIENT NO-EVICT ON; CLIENT NO-TOUCH ON; CLIENT PAUSE 0;
    CLIENT REPLY ON; CLIENT SETINFO LIB-NAME a; CLIENT SETNAME a; CLIENT TRACKING ON BCAST; CLIENT TRACKINGINFO;
    CLIENT UNBLOCK 1; CLIENT UNPAUSE;
    CLUSTER COUNTKEYSINSLOT SLOT; CLUSTER INFO; CLUSTER KEYSLOT $string; CLUSTER MYID; CLUSTER MYSHARDID; CLUSTER NODES;
    CLUSTER REPLICAS a; CLUSTER SHARDS; CLUSTER SLAVES a; CLUSTER SLOT-STATS SLOTSRANGE SLOT SLOT; CLUSTER SLOTS;
    SENTINEL CKQUORUM a; SENTINEL GET-MASTER-ADDR-BY-NAME a; SENTINEL MASTER a; SENTINEL MASTERS; SENTINEL MYID;
    SENTINEL REPLICAS a; SENTINEL SENTINELS a; SENTINEL SLAVES a;
    PUBLISH a m; SPUBLISH a m; SUBSCRIBE a; PSUBSCRIBE *; SSUBSCRIBE a; UNSUBSCRIBE; PUNSUBSCRIBE; SUNSUBSCRIBE;
    PUBSUB CHANNELS; PUBSUB NUMPAT; PUBSUB NUMSUB a; PUBSUB SHARDCHANNELS; PUBSUB SHARDNUMSUB a;
    SCRIPT EXISTS SHA; SCRIPT KILL; SCRIPT LOAD SCRIPT; SCRIPT SHOW SHA; FUNCTION DELETE nothing; FUNCTION DUMP;
    FUNCTION KILL; FUNCTION LIST WITHCODE; FUNCTION LOAD invalid; FUNCTION RESTORE invalid; FUNCTION STATS";

/// These come last, because they remove what the others need.
pub const DESTRUCTIVE: &str = "SCRIPT FLUSH; FUNCTION FLUSH; FLUSHDB; FLUSHALL";
