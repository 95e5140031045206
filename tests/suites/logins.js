// For the suite `logins`: an OpenID provider, or kafkajs as a producer of the lines of the input.
//
//   provider PORT
//   produce PROPERTIES TOPIC
const fs = require('fs');
const { pathToFileURL } = require('url');

async function provider(port) {
  const { default: Provider } = await import(pathToFileURL(`${process.env.NODE_PATH}/oidc-provider/lib/index.js`));
  const client = { client_id: 'app', client_secret: 'secret', grant_types: ['client_credentials'], redirect_uris: [], response_types: [] };
  const api = { scope: 'kafka', audience: 'varve', accessTokenFormat: 'jwt', accessTokenTTL: 120 };
  const resourceIndicators = { defaultResource: () => 'urn:varve', getResourceServerInfo: () => api };
  const features = { clientCredentials: { enabled: true }, resourceIndicators };
  new Provider(`http://127.0.0.1:${port}`, { clients: [client], features }).listen(Number(port), '127.0.0.1');
}

async function produce(file, topic) {
  const config = Object.fromEntries(fs.readFileSync(file, 'utf8').split('\n').map((line) => line.split('=')));
  const sasl = {
    mechanism: config['sasl.mechanism'].toLowerCase(),
    username: config['sasl.username'],
    password: config['sasl.password'],
    oauthBearerProvider: async () => ({ value: process.env.TOKEN }),
  };
  const ssl = { ca: fs.readFileSync(config['ssl.ca.location']) };
  const { Kafka } = require('kafkajs');
  const producer = new Kafka({ brokers: [config['bootstrap.servers']], ssl, sasl, connectionTimeout: 10000 }).producer();
  await producer.connect();
  for await (const value of require('readline').createInterface({ input: process.stdin })) {
    await producer.send({ topic, messages: [{ value }] });
  }
  await producer.disconnect();
}

({ provider, produce })[process.argv[2]](...process.argv.slice(3));
