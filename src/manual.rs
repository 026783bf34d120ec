//! The manual: one module for each document of the repository. Begin with the
//! [README](crate::_docs::readme).

// Only rustdoc compiles this file. It also runs the programs in the documents as doctests.
//
// Documents link to each other with reference-style links, labeled with the file's path and defined at the end.
// `links!` prepends definitions that point to these modules instead. Markdown uses a label's first definition.
macro_rules! documents {
    ($($module:ident: $path:literal,)*) => {
        macro_rules! links {
            () => { concat!(
                $("[", $path, "]: crate::_docs::", stringify!($module), "\n",)*
                "[docs/SUMMARY.md]: crate::_docs\n\n"
            ) };
        }
        $(
            #[doc = links!()]
            #[doc = include_str!(concat!("../", $path))]
            pub mod $module {}
        )*
    };
}

documents! {
    readme: "README.md",
    architecture: "ARCHITECTURE.md",
    changelog: "CHANGELOG.md",
    contributing: "CONTRIBUTING.md",
    design: "DESIGN.md",
    security: "SECURITY.md",
    anchor: "docs/anchor.md",
    stores: "docs/stores.md",
    api: "docs/api.md",
    auth: "docs/auth.md",
    backup: "docs/backup.md",
    building: "docs/building.md",
    cli: "docs/cli.md",
    commands: "docs/commands.md",
    configuration: "docs/configuration.md",
    maps: "docs/maps.md",
    deployment: "docs/deployment.md",
    discovery: "docs/discovery.md",
    election: "docs/election.md",
    existing: "docs/existing.md",
    expiry: "docs/expiry.md",
    guarantees: "docs/guarantees.md",
    health: "docs/health.md",
    how_it_works: "docs/how-it-works.md",
    jobs: "docs/jobs.md",
    kubernetes: "docs/kubernetes.md",
    limits: "docs/limits.md",
    locks: "docs/locks.md",
    messages: "docs/messages.md",
    metrics: "docs/metrics.md",
    old_lock: "docs/old-lock.md",
    machines: "docs/machines.md",
    options: "docs/options.md",
    pods: "docs/pods.md",
    recipes: "docs/recipes.md",
    replicas: "docs/replicas.md",
    service: "docs/service.md",
    shards: "docs/shards.md",
    speed: "docs/speed.md",
    storage: "docs/storage.md",
    test_your_service: "docs/test-your-service.md",
    tls: "docs/tls.md",
    troubleshooting: "docs/troubleshooting.md",
    tutorial: "docs/tutorial.md",
    upgrading: "docs/upgrading.md",
}
