use super::*;
use proptest::prelude::*;

proptest! {
    #[test]
    fn watermarks_and_tables_round_trip(
        n: [u64; 3],
        name: String,
        definition: Vec<u8>,
        partitions: Vec<(u64, Vec<u8>, Option<Vec<u8>>)>,
        local_settings: Vec<u8>,
    ) {
        let partition = PartitionId(n[0]);
        let position = Position(n[1]);
        let watermark = Watermark { partition, position, commit_ms: n[2] };
        prop_assert_eq!(Watermark::decode("w", &watermark.encode()), Ok(watermark));
        let partitions = partitions
            .into_iter()
            .map(|(n, start, end)| ArchivedPartition { partition: PartitionId(n), start, end })
            .collect();
        let lineage_ms = n[2].is_multiple_of(2).then_some(n[1]);
        let meta = TableMeta { at_ms: n[2], name, definition, partitions, local_settings, lineage_ms };
        prop_assert_eq!(TableMeta::decode("m", &meta.encode()), Ok(meta.clone()));
        let cut = meta.encode().len() - 1;
        prop_assert!(TableMeta::decode("m", &meta.encode()[..cut]).is_err());
    }

    #[test]
    fn any_bytes_are_read_without_panic(bytes: Vec<u8>) {
        for kind in [Kind::Watermark, Kind::Meta] {
            let framed = [kind.start(), bytes.clone()].concat();
            let _ = (Watermark::decode("w", &framed), TableMeta::decode("m", &framed));
        }
        let _ = (Watermark::decode("w", &bytes), TableMeta::decode("m", &bytes));
    }
}
