// Prints the operations of the SDK's service models. Then sends each line of its input, `[operation, parameters]`,
// with the unmodified SDK and prints the response. An error ends the process.
// Usage: node relay.mjs ENDPOINT
import { createInterface } from "node:readline";
import * as tables from "@aws-sdk/client-dynamodb";
import * as streams from "@aws-sdk/client-dynamodb-streams";
import { settings } from "./waiting.mjs";

const senders = new Map();
for (const [sdk, Client] of [
  [tables, tables.DynamoDBClient],
  [streams, streams.DynamoDBStreamsClient],
]) {
  const client = new Client(settings(process.argv[2]));
  for (const [name, Command] of Object.entries(sdk)) {
    const operation = /^(\w+)Command$/.exec(name)?.[1];
    if (operation) senders.set(operation, (parameters) => client.send(new Command(parameters)));
  }
}

console.log(JSON.stringify([...senders.keys()]));
for await (const line of createInterface({ input: process.stdin })) {
  const [operation, parameters] = JSON.parse(line);
  console.log(JSON.stringify(await senders.get(operation)(parameters)));
}
