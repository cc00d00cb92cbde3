//! The rules and the stored forms of bulk puts.

use super::check;
use crate::region::tests::{Region, create, placed};
use crate::region::{
    BULK_PUTS_MAX, BucketLocation, BulkCaller, BulkCommand, BulkInput, BulkOutput, BulkProgress,
    BulkRequest, Command, Done, Failure, ImportCompression, ImportFormat, JobId, ObjectEnd,
    Refusal, TOKEN_KEPT_MS,
};
use crate::table::TableStatus;

fn id(at_ms: u64) -> JobId {
    JobId { at_ms, random: 7 }
}

fn start(at_ms: u64, table: &str, token: Option<&str>) -> Command {
    let place = BucketLocation { bucket: "lake".into(), owner: None, prefix: Some("in/".into()) };
    let request = BulkRequest {
        token: token.map(str::to_owned),
        table_name: table.into(),
        input: place.clone(),
        format: ImportFormat::DynamoDbJson,
        compression: ImportCompression::Gzip,
        output: BulkOutput {
            place: Some(place),
            sse_algorithm: None,
            sse_key: None,
            reports_errors: true,
            reports_condition_failures: false,
        },
        write_units_per_s_max: Some(1024),
        is_accelerated: false,
    };
    let caller = BulkCaller {
        access_key: "AKID".into(),
        address: [127, 0, 0, 1].into(),
        is_encrypted: true,
        require_s3_permissions: true,
    };
    Command::BulkPut(BulkCommand::Start {
        id: id(at_ms),
        request: request.into(),
        caller: Some(caller),
    })
}

fn end(started_ms: u64) -> Command {
    let failure = Some(Failure { code: "code".into(), message: "message".into() });
    Command::BulkPut(BulkCommand::End {
        id: id(started_ms),
        at_ms: 900,
        progress: Box::default(),
        failure,
    })
}

#[test]
fn repeated_commands_have_no_effect_and_match_their_samples() {
    let mut region = Region::with_nodes(3);
    region.active_table("t");
    let ends = [ObjectEnd::Rows(3), ObjectEnd::MalformedAt(1), ObjectEnd::Missing];
    let mut commands = vec![start(1, "t", Some("token"))];
    commands.extend(ends.into_iter().enumerate().map(|(object, end)| {
        let input = Some(BulkInput { bytes: 90, fingerprint: "sum".into() });
        let progress = BulkProgress { input, processed_items: 5, ..Default::default() }.into();
        Command::BulkPut(BulkCommand::Checkpoint { id: id(1), object, end: Some(end), progress })
    }));
    commands.push(Command::BulkPut(BulkCommand::Cancel { id: id(1) }));
    for command in &commands {
        assert_eq!(region.done(command.clone()), region.done(command.clone()));
    }
    assert_eq!(region.state.bulk_puts()[&id(1)].finished, ends);
    let running = region.state.clone();
    region.done(end(1));
    commands.push(end(1));
    for command in &commands[1..] {
        assert_eq!(region.refused(command.clone()), Refusal::JobNotFound);
    }
    check("bulk-state-1", include_bytes!("../../samples/bulk-state-1.bin"), &[running]);
    check("bulk-commands-1", include_bytes!("../../samples/bulk-commands-1.bin"), &commands);
}

#[test]
fn a_token_is_valid_for_eight_hours_after_the_start() {
    let mut region = Region::with_nodes(3);
    region.active_table("t");
    region.done(start(1, "t", Some("token")));
    region.done(end(1));
    let last_ms = 1 + TOKEN_KEPT_MS;
    assert_eq!(region.done(start(last_ms, "t", Some("token"))), Done::Job(id(1)));
    assert_eq!(region.refused(start(last_ms, "u", Some("token"))), Refusal::OtherParameters);
    assert_eq!(region.done(start(last_ms + 1, "t", Some("token"))), Done::Job(id(last_ms + 1)));
}

#[test]
fn an_operation_excludes_another_one_a_first_replica_and_a_swap() {
    let mut region = Region::with_nodes(3);
    let table = region.active_table("t");
    region.active_table("u");
    region.done(start(1, "t", None));
    let share = Command::Share { table, decided: 0, commands: Vec::new() };
    let swap = Command::SwapTables { first: "u".into(), second: "t".into() };
    for command in [start(2, "t", None), share.clone(), swap] {
        assert_eq!(region.refused(command), Refusal::BulkPutRunning);
    }
    region.done(end(1));
    region.done(share);
    assert_eq!(
        region.refused(start(2, "t", None)),
        Refusal::InUse { status: TableStatus::Updating }
    );
    region.done(create("new", placed(1, &[1, 2, 3])));
    assert_eq!(
        region.refused(start(2, "new", None)),
        Refusal::InUse { status: TableStatus::Creating }
    );
}

#[test]
fn only_unfinished_operations_count_against_the_limit() {
    let mut region = Region::with_nodes(3);
    for number in 0..BULK_PUTS_MAX as u64 {
        region.active_table(&format!("t{number}"));
        region.done(start(number, &format!("t{number}"), None));
    }
    region.active_table("last");
    assert_eq!(region.refused(start(800, "last", None)), Refusal::LimitExceeded);
    region.done(end(0));
    region.done(start(800, "last", None));
}
