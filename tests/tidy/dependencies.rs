//! The table of where each dependency may be used.

/// For each dependency, the modules that may use it.
pub(crate) const LIVES_IN: &[(&str, &[&str])] = &[
    ("anyhow", &["error"]),
    ("arc_swap", &["mvcc", "raft", "member"]),
    ("argon2", &["member"]),
    ("base64", &["member", "node"]), // in `node` only the tests use it
    ("bincode", &["codec"]),
    (
        "bytes",
        &[
            "anchor", "types", "codec", "api", "wire", "mvcc", "client", "raft", "member", "node",
            "replica", "recipes",
        ],
    ),
    ("bytesize", &["node"]),
    (
        "crc32c",
        &["node", "replica", "anchor", "wire", "mvcc", "raft", "member", "recipes", "types"],
    ),
    ("croner", &["recipes"]),
    ("encoding_rs", &["util"]),
    (
        "futures",
        &[
            "anchor", "app", "util", "testing", "logging", "wire", "client", "raft", "member",
            "node", "replica", "recipes",
        ],
    ),
    ("getrandom", &["anchor", "util", "member"]), // besides `util/backoff` only for keys and salts
    ("heed", &["lmdb", "mvcc"]),
    ("humantime", &["node", "recipes"]),
    ("immutable_chunkmap", &["recipes"]),
    ("jiff", &["recipes"]),
    ("metrics", &["util", "telemetry", "node"]), // in `node` only the tests use it
    ("openraft", &["raft", "member"]),
    ("openraft_macros", &[]), // a dependency of openraft, pinned
    ("openraft_rt", &[]),     // likewise
    ("openraft_rt_tokio", &["raft"]),
    ("ring", &["anchor", "wire", "member", "node"]),
    ("rustix", &["lmdb"]),
    ("rustls", &["wire"]),
    ("rustls_pki_types", &["util"]),
    (
        "serde",
        &[
            "anchor", "app", "testing", "types", "codec", "client", "raft", "member", "node",
            "recipes",
        ],
    ),
    ("serde_ignored", &["client"]),
    ("serde_json", &["anchor", "api", "client", "member", "node"]),
    ("smallvec", &["mvcc"]),
    ("socket2", &["wire"]),
    ("strsim", &["node"]),
    ("sync_wrapper", &["client", "raft", "node", "recipes"]),
    ("tarpc", &["wire"]),
    (
        "tempfile",
        &[
            "testing", "lmdb", "mvcc", "wire", "client", "raft", "member", "node", "replica",
            "recipes",
        ],
    ), // all but `testing`: in tests
    ("tokio_rustls", &["wire"]),
    (
        "tokio",
        &[
            "admin",
            "anchor",
            "app",
            "util",
            "testing",
            "logging",
            "wire",
            "client",
            "telemetry",
            "raft",
            "member",
            "node",
            "replica",
            "recipes",
        ],
    ),
    ("tower", &["wire", "client", "raft", "member", "node", "replica", "recipes"]),
    (
        "tracing",
        &[
            "app",
            "testing",
            "logging",
            "wire",
            "client",
            "telemetry",
            "raft",
            "member",
            "node",
            "replica",
            "recipes",
        ],
    ),
    ("webpki", &["wire"]),
];
