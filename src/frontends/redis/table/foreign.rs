//! The commands and categories of Redis and Valkey that KV lacks.
//!
//! ACL rules and `rename-command` may name them, so that the files of those servers work. The names are listed one by
//! one, because a misspelled rule must be refused: it would deny nothing.

/// Redis 6.2 to 8.12.
const REDIS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset \
    arnext arop arring arscan arseek arset backup backup|abort backup|cleanup backup|list backup|seal backup|start \
    backup|status bitconvert bitrangeintarray bitroarop bless bless|clear bless|get bless|scan bless|set blmovem \
    bzmove cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots \
    cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|links cluster|meet \
    cluster|migration cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot \
    cluster|syncslots command|getkeysandflags config|rewrite debug failover gcra gcrasetvalue himport himport|discard \
    himport|discardall himport|prepare himport|set host: hotkeys hotkeys|get hotkeys|reset hotkeys|start hotkeys|stop \
    latency|doctor latency|graph latency|history latency|latest latency|reset lmovem lolwut \
    memory|doctor memory|malloc-stats memory|purge memory|stats migrate module|load module|loadex module|unload \
    pfdebug pfselftest post saddex script|debug sdiffcard sentinel|config sentinel|debug sentinel|failover \
    sentinel|flushconfig sentinel|info-cache sentinel|is-master-down-by-addr sentinel|monitor sentinel|pending-scripts \
    sentinel|remove sentinel|reset sentinel|set sentinel|simulate-failure sexpire sexpireat sexpiretime sflush \
    spersist spexpire spexpireat spexpiretime spttl stralgo sttl sunioncard swapdb trimslots zmove zmovemember";

/// Valkey up to 9.2.
const VALKEY: &str = "acl|delrole acl|digest acl|getrole acl|roles acl|setrole cluster|cancelslotmigrations \
    cluster|flushslot cluster|getslotmigrations cluster|migrateslots config|info phdel phget phgetall phmget phmset \
    phpathcount phpathdel phpathexists phpathscan phprefixes phscan phset sentinel|get-primary-addr-by-name \
    sentinel|is-primary-down-by-addr sentinel|primaries sentinel|primary";

/// The modules that come with Redis 8.
const MODULES: &str = "cf.add cf.addnx cf.compact cf.count cf.debug cf.del cf.exists cf.info cf.insert cf.insertnx \
    cf.loadchunk cf.mexists cf.reserve cf.scandump cms.incrby cms.info cms.initbydim cms.initbyprob cms.merge \
    cms.query ft._aliasaddifnx ft._aliasdelifx ft._alterifnx ft._createifnx ft._dropifx ft._dropindexifx \
    ft._restoreifnx ft._restoreifnx|schema ft.add ft.aliaslist ft.config ft.config|get ft.config|set ft.cursor|gc \
    ft.cursor|profile ft.debug ft.del ft.dictadd ft.dictdel ft.dictdump ft.drop ft.explain ft.explaincli ft.get \
    ft.mget ft.profile ft.safeadd ft.setpayload ft.spellcheck ft.sugadd ft.sugdel ft.sugget ft.suglen ft.synadd \
    ft.syndump ft.synupdate search.clusterinfo search.clusterrefresh search.clusterset tdigest.add tdigest.byrank \
    tdigest.byrevrank tdigest.cdf tdigest.create tdigest.info tdigest.max tdigest.merge tdigest.min tdigest.quantile \
    tdigest.rank tdigest.reset tdigest.revrank tdigest.trimmed_mean timeseries.clusterset \
    timeseries.clustersetfromshard timeseries.forceshardsconnection timeseries.hello timeseries.infocluster \
    timeseries.innercommunication timeseries.networktest timeseries.refreshcluster topk._add_seeded \
    topk._incrby_seeded topk.add topk.count topk.incrby topk.info topk.list topk.query topk.reserve ts.add ts.alter \
    ts.create ts.createrule ts.decrby ts.del ts.deleterule ts.get ts.incrby ts.info ts.madd ts.mget ts.mrange \
    ts.mrevrange ts.nrange ts.nrevrange ts.queryindex ts.querylabels ts.range ts.read ts.revrange vadd vcard vdim vemb \
    vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim";

const CATEGORIES: [&str; 2] = ["pathhash", "ratelimit"];

pub(super) fn is_foreign_category(name: &str) -> bool {
    CATEGORIES.contains(&name)
}

/// Every container counts as having the subcommand `help`, by which the parser of rules recognizes a container.
pub(super) fn is_foreign_command(name: &str) -> bool {
    // These subcommands are the search module's test hooks, which differ between its builds.
    if let Some(subcommand) = name.strip_prefix("ft.debug|") {
        return !subcommand.is_empty() && !subcommand.contains('|');
    }
    let mut names = [REDIS, VALKEY, MODULES].into_iter().flat_map(|names| names.split(' '));
    match name.strip_suffix("|help") {
        Some(container) => names.any(|known| known.split_once('|').is_some_and(|(known, _)| known == container)),
        None => names.any(|known| known == name),
    }
}
