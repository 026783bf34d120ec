//! Replays the inputs of the fuzz targets, and random changes of them.

use std::path::Path;

/// The name of each input begins with the number that `target` returns for it.
fn replay(dir: &str, target: fn(&[u8]) -> usize) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus").join(dir);
    for file in dir.read_dir().unwrap().map(Result::unwrap) {
        let (name, input) = (file.file_name(), std::fs::read(file.path()).unwrap());
        let found = target(&input);
        assert!(name.to_str().unwrap().starts_with(&format!("{found}-")), "{name:?}: {found}");
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..200 {
            let mut changed = input.clone();
            changed[rng.usize(..input.len())] =
                if rng.bool() { rng.u8(..) } else { input[rng.usize(..input.len())] };
            target(&changed);
        }
    }
}

#[test]
fn the_json_reader_passes_its_corpus() {
    replay("json", quorate_etcd::fuzz::json);
}

#[test]
fn the_hpack_reader_passes_its_corpus() {
    replay("hpack", quorate_etcd::fuzz::hpack);
}
